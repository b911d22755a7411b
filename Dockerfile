FROM golang:1.27 AS build
WORKDIR /src
COPY go.mod go.sum ./
RUN go mod download
COPY . .
RUN CGO_ENABLED=0 go build -trimpath -ldflags='-s -w' -o /jetbox ./cmd/jetbox && mkdir /jetbox-data

FROM scratch
COPY --from=build /etc/ssl/certs/ca-certificates.crt /etc/ssl/certs/
COPY --from=build /jetbox /jetbox
COPY --from=build --chown=65532:65532 /jetbox-data /jetbox-data
ENV JETBOX_DATA_DIR=/jetbox-data
USER 65532:65532
EXPOSE 8080
HEALTHCHECK --interval=5s --timeout=3s --start-period=5s CMD ["/jetbox", "health"]
ENTRYPOINT ["/jetbox"]
