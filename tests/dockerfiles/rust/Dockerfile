FROM rust:1.100 AS build
WORKDIR /app
# The dependencies alone first, with an empty program.
COPY Cargo.toml Cargo.lock ./
RUN mkdir src && echo 'fn main() {}' >src/main.rs && cargo build --release && rm -r src
COPY src src
RUN touch src/main.rs && cargo build --release

FROM debian:13-slim
COPY --from=build --chmod=0755 /app/target/release/app /usr/local/bin/
CMD ["app"]
