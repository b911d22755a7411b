package api_test

import (
	"errors"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"github.com/getkin/kin-openapi/openapi3"
	"github.com/getkin/kin-openapi/openapi3filter"
	"github.com/getkin/kin-openapi/routers"
	"github.com/getkin/kin-openapi/routers/gorillamux"

	"github.com/jetboxhq/jetbox/internal/admin/api"
)

// contract is the API's OpenAPI document. Every response in the tests must conform to it, and so must every request that
// succeeds.
type contract struct {
	document *openapi3.T
	router   routers.Router
}

func newContract(t *testing.T, a *api.API) contract {
	t.Helper()
	w := httptest.NewRecorder()
	a.Handler().ServeHTTP(w, httptest.NewRequest("GET", "http://localhost/openapi.json", nil))
	document, err := openapi3.NewLoader().LoadFromData(w.Body.Bytes())
	if err != nil {
		t.Fatal(err)
	}
	router, err := gorillamux.NewRouter(document)
	if err != nil {
		t.Fatal(err)
	}
	return contract{document, router}
}

// check fails the test if the request or the response does not conform to the OpenAPI document.
func (c contract) check(t *testing.T, req *http.Request, body string, a answer) {
	t.Helper()
	in, err := c.request(req, body)
	if errors.Is(err, routers.ErrPathNotFound) || a.code == http.StatusMethodNotAllowed {
		return // the request is for a static page, or for a route that does not exist
	}
	if err != nil {
		t.Errorf("%s %s = %d, and the document has no such operation: %v", req.Method, req.URL, a.code, err)
		return
	}
	if err := openapi3filter.ValidateRequest(t.Context(), in); err != nil && a.code < 300 {
		t.Errorf("%s %s with %s was taken, though the document refuses it: %v", req.Method, req.URL, body, err)
	}
	out := &openapi3filter.ResponseValidationInput{
		RequestValidationInput: in, Status: a.code, Header: a.header, Body: io.NopCloser(strings.NewReader(a.body)),
	}
	if err := openapi3filter.ValidateResponse(t.Context(), out); err != nil {
		t.Errorf("%s %s = %d %s, which the document does not have: %v", req.Method, req.URL, a.code, a.body, err)
	}
}

// request converts req to the input of the OpenAPI validator. It takes the body as an argument, because req.Body has
// already been read.
func (c contract) request(req *http.Request, body string) (*openapi3filter.RequestValidationInput, error) {
	req = req.Clone(req.Context())
	req.Body = io.NopCloser(strings.NewReader(body))
	route, path, err := c.router.FindRoute(req)
	// Skip the validation of credentials. The document lists the required tokens, but does not say whether this server is
	// configured to accept requests without a token.
	open := &openapi3filter.Options{AuthenticationFunc: openapi3filter.NoopAuthenticationFunc}
	return &openapi3filter.RequestValidationInput{Request: req, PathParams: path, Route: route, Options: open}, err
}

func TestDocument_IsValidOpenAPI(t *testing.T) {
	t.Parallel()
	s := open(t)
	if err := s.contract.document.Validate(t.Context()); err != nil {
		t.Errorf("document = %v, want valid OpenAPI 3.1", err)
	}
	if paths := s.contract.document.Paths.Keys(); !s.contract.document.IsOpenAPI31OrLater() || len(paths) != 19 {
		t.Errorf("document = OpenAPI %s with paths %v, want 3.1 and 19", s.contract.document.OpenAPI, paths)
	}
}
