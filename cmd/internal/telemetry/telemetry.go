// Package telemetry makes the logger, the metrics and the traces of a process. It keeps no global.
package telemetry

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net/url"
	"runtime"
	"runtime/debug"
	"slices"
	"strings"
	"time"

	"github.com/lmittmann/tint"
	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/collectors"
	dto "github.com/prometheus/client_model/go"
	"go.opentelemetry.io/otel/exporters/otlp/otlptrace/otlptracehttp"
	"go.opentelemetry.io/otel/sdk/resource"
	sdk "go.opentelemetry.io/otel/sdk/trace"
	semconv "go.opentelemetry.io/otel/semconv/v1.43.0"
	"go.opentelemetry.io/otel/trace"
)

// LogConfig says what is logged and how it looks. The zero value is for a service: JSON from level info.
type LogConfig struct {
	Level    string // debug, info, warn or error; empty means info
	Format   string // auto, json or text; empty means auto: text where Terminal
	Terminal bool   // a person is watching
	NoColor  bool
}

// NewLogger returns a logger that writes to w, also beside an error, which has every mistake in c.
func NewLogger(w io.Writer, c LogConfig) (*slog.Logger, error) {
	var level slog.Level
	var errs []error
	named := c.Level
	if strings.EqualFold(named, "warning") { // as in Python and syslog
		named = "warn"
	}
	if named != "" && level.UnmarshalText([]byte(named)) != nil {
		errs = append(errs, fmt.Errorf("LOG_LEVEL: %q is not debug, info, warn or error", c.Level))
	}
	c.Format = strings.ToLower(c.Format)
	if !slices.Contains([]string{"", "auto", "json", "text"}, c.Format) {
		errs = append(errs, fmt.Errorf("LOG_FORMAT: %q is not auto, json or text", c.Format))
	}
	var handler slog.Handler = slog.NewJSONHandler(w, &slog.HandlerOptions{Level: level, ReplaceAttr: shorten})
	if c.Format == "text" || c.Terminal && c.Format != "json" {
		handler = tint.NewTextHandler(w, &tint.Options{Level: level, ReplaceAttr: shorten, TimeFormat: time.TimeOnly, NoColor: c.NoColor || !c.Terminal})
	}
	return slog.New(handler), errors.Join(errs...)
}

// shorten truncates a long text or error, so that one error cannot flood the log.
func shorten(_ []string, a slog.Attr) slog.Attr {
	const most = 3000
	if kind := a.Value.Kind(); kind == slog.KindString || kind == slog.KindAny {
		if text := a.Value.String(); len(text) > most {
			return slog.String(a.Key, strings.ToValidUTF8(text[:most], "")+"…")
		}
	}
	return a
}

// NewRegistry returns a registry with the process's own metrics in it.
func NewRegistry(version string) *prometheus.Registry {
	reg := prometheus.NewRegistry()
	build := prometheus.NewGauge(prometheus.GaugeOpts{
		Name:        "jetbox_build_info",
		Help:        "Always 1. The labels identify the running build.",
		ConstLabels: prometheus.Labels{"version": version, "revision": Revision(), "goversion": runtime.Version()},
	})
	build.Set(1)
	reg.MustRegister(build, collectors.NewGoCollector(), collectors.NewProcessCollector(collectors.ProcessCollectorOpts{}))
	return reg
}

// RateOf returns a function that tells how fast a counter grew since its last call.
func RateOf(from prometheus.Gatherer, name string, labels prometheus.Labels) func() float64 {
	last, at := 0.0, time.Now()
	return func() float64 {
		now, then := Sum(from, name, labels), time.Now()
		rate := (now - last) / then.Sub(at).Seconds()
		last, at = now, then
		return rate
	}
}

// Sum adds up the series of a metric that have the given labels.
func Sum(from prometheus.Gatherer, name string, labels prometheus.Labels) (total float64) {
	differs := func(l *dto.LabelPair) bool {
		wanted, given := labels[l.GetName()]
		return given && l.GetValue() != wanted
	}
	families, err := from.Gather()
	if err != nil {
		return 0 // /metrics says why
	}
	for _, f := range families {
		if f.GetName() != name {
			continue
		}
		for _, m := range f.GetMetric() {
			if !slices.ContainsFunc(m.GetLabel(), differs) {
				total += m.GetCounter().GetValue() + m.GetGauge().GetValue()
			}
		}
	}
	return total
}

// Revision is the commit this binary was built from, or empty.
func Revision() string {
	info, _ := debug.ReadBuildInfo()
	if info == nil {
		return ""
	}
	for _, s := range info.Settings {
		if s.Key == "vcs.revision" {
			return s.Value
		}
	}
	return ""
}

// WantsTraces says whether OpenTelemetry's variables name a collector, and reports every mistake in them.
func WantsTraces(env map[string]string) (bool, error) {
	endpoint := cmp.Or(env["OTEL_EXPORTER_OTLP_TRACES_ENDPOINT"], env["OTEL_EXPORTER_OTLP_ENDPOINT"])
	if endpoint == "" || env["OTEL_TRACES_EXPORTER"] == "none" || strings.EqualFold(env["OTEL_SDK_DISABLED"], "true") {
		return false, nil
	}
	var errs []error
	if u, err := url.Parse(endpoint); err != nil || u.Host == "" || (u.Scheme != "http" && u.Scheme != "https") {
		errs = append(errs, errors.New("OTEL_EXPORTER_OTLP_ENDPOINT is not a URL such as http://collector:4318"))
	}
	protocol := cmp.Or(env["OTEL_EXPORTER_OTLP_TRACES_PROTOCOL"], env["OTEL_EXPORTER_OTLP_PROTOCOL"])
	if protocol != "" && protocol != "http/protobuf" {
		errs = append(errs, fmt.Errorf("OTEL_EXPORTER_OTLP_PROTOCOL is %s, but jetbox supports only http/protobuf, which collectors accept on port 4318", protocol))
	}
	return true, errors.Join(errs...)
}

// NewTraces returns what makes spans, and a function that sends the last ones. Where env names no collector, nothing makes
// spans. The SDK reads the other variables from the process itself.
func NewTraces(ctx context.Context, env map[string]string, version string, log *slog.Logger) (trace.TracerProvider, func(), error) {
	if wanted, err := WantsTraces(env); !wanted || err != nil {
		return nil, func() {}, err
	}
	process, err := resource.New(ctx, resource.WithTelemetrySDK(),
		resource.WithAttributes(semconv.ServiceName("jetbox"), semconv.ServiceVersion(version)),
		resource.WithFromEnv()) // the last one wins
	if err != nil {
		return nil, nil, fmt.Errorf("traces: %w", err)
	}
	client, err := otlptracehttp.New(ctx)
	if err != nil {
		return nil, nil, fmt.Errorf("traces: %w", err)
	}
	provider := sdk.NewTracerProvider(sdk.WithResource(process), sdk.WithBatcher(&exporter{SpanExporter: client, log: log}))
	return provider, func() {
		ctx, cancel := context.WithTimeout(context.Background(), 2*time.Second)
		defer cancel()
		if err := provider.Shutdown(ctx); err != nil {
			log.LogAttrs(ctx, slog.LevelWarn, "flushing the remaining traces failed", slog.Any("error", err))
		}
	}, nil
}

// exporter logs what the SDK would print: the first failure of several in a row.
type exporter struct {
	sdk.SpanExporter
	log     *slog.Logger
	failing bool
}

func (e *exporter) ExportSpans(ctx context.Context, spans []sdk.ReadOnlySpan) error {
	err := e.SpanExporter.ExportSpans(ctx, spans)
	if err != nil && !e.failing {
		e.log.LogAttrs(ctx, slog.LevelWarn, "could not export traces; traces will be dropped until exporting works again", slog.Any("error", err))
	}
	e.failing = err != nil
	return nil
}
