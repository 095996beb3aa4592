# From the sources, at the root of the repository:  docker build -f deploy/Dockerfile -t folkmoot .
# `make image` replaces the stage "root" by a folder with a finished binary, and needs no registry.

FROM docker.io/library/rust:1-bookworm AS build
WORKDIR /src
COPY . .
RUN scripts/setup python && make setup console RELEASE=1 \
    && scripts/dist --out /out/folkmoot \
    && scripts/release --binary /out/folkmoot --out /out root

FROM scratch AS root
COPY --from=build /out/root /

FROM scratch
COPY --from=root /system /
# A new volume inherits the owner of its mount point.
COPY --from=root --chown=65532:65532 /state /var
LABEL org.opencontainers.image.title="Folkmoot" \
      org.opencontainers.image.source="https://github.com/folkmoot/folkmoot" \
      org.opencontainers.image.licenses="Apache-2.0"
# The image sets no variable of the server, because a setting with both a variable and a flag is an error.
ENV PATH=/usr/local/bin
USER 65532:65532
WORKDIR /var/lib/folkmoot
EXPOSE 2379 2380
ENTRYPOINT ["folkmoot"]
CMD ["serve", "--data-dir=/var/lib/folkmoot", "--listen-client-urls=http://0.0.0.0:2379", "--advertise-client-urls=http://localhost:2379"]
