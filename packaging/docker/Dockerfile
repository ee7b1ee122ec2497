# docker build -f packaging/docker/Dockerfile -t straightway .
FROM rust:1.100-slim-bookworm AS build
WORKDIR /src
COPY . .
# For `--version`, because the copy is no git checkout.
ARG STRAIGHTWAY_COMMIT
RUN cargo build --release --locked -p straightway
RUN cargo xtask dist --notices >THIRD-PARTY-NOTICES

# xtask/src/dist/image.rs has the same settings, and a test there compares them.
FROM debian:bookworm-slim
# Certificates of https origins are checked against these.
RUN apt-get update \
    && apt-get install -y --no-install-recommends ca-certificates \
    && rm -rf /var/lib/apt/lists/* \
    && useradd --system --uid 10001 --home-dir /var/lib/straightway --create-home straightway
COPY --from=build /src/target/release/straightway /usr/bin/
COPY --from=build /src/LICENSE-MIT /src/LICENSE-APACHE /src/THIRD-PARTY-NOTICES /usr/share/doc/straightway/
USER 10001
WORKDIR /var/lib/straightway
VOLUME /var/lib/straightway
ENV STRAIGHTWAY_LISTEN=0.0.0.0:8080
ENV STATE_DIRECTORY=/var/lib/straightway
EXPOSE 8080
HEALTHCHECK --start-period=60s CMD straightway stat --quiet
ENTRYPOINT ["straightway"]
CMD ["serve"]
