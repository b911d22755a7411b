# The container image for two platforms, with the binaries that "make release" has
# put into dist. It is what the Dockerfile builds, without compiling again.
variable "IMAGE" {}

target "default" {
  context = "dist"
  platforms = ["linux/amd64", "linux/arm64"]
  tags = [IMAGE]
  dockerfile-inline = <<EOF
FROM --platform=$BUILDPLATFORM alpine:3 AS files
RUN mkdir /jetbox-data
FROM scratch
ARG TARGETARCH
COPY --from=files /etc/ssl/certs/ca-certificates.crt /etc/ssl/certs/
COPY linux-$TARGETARCH/jetbox /jetbox
COPY --from=files --chown=65532:65532 /jetbox-data /jetbox-data
ENV JETBOX_DATA_DIR=/jetbox-data
USER 65532:65532
EXPOSE 8080
HEALTHCHECK --interval=5s --timeout=3s --start-period=5s CMD ["/jetbox", "health"]
ENTRYPOINT ["/jetbox"]
EOF
}
