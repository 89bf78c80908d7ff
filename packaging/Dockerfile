# Adds the module and the program to an official Redis or Valkey image. In the top folder:
#
#   docker build -f packaging/Dockerfile --build-arg SERVER=valkey/valkey:9.1 -t lockfence .
#
# The image must be based on Debian 12 or later: Alpine has no glibc.
ARG SERVER=redis:8.8

FROM rust:1.95-bookworm AS build
RUN apt-get update && apt-get install -y --no-install-recommends libclang-dev libssl-dev
WORKDIR /src
COPY . .
RUN packaging/build tarball && mkdir /staged && tar -xf target/dist/*.tar.gz -C /staged --strip-components=1

FROM $SERVER
COPY --from=build /staged /usr
# Options that load the module also turn the AOF on, so that adding an option never leaves a stale AOF behind. Later options take
# precedence. Only the module refuses to start empty beside an RDB file, so any other command line is left alone.
# The entry point of both base images then passes options to its server.
ENTRYPOINT ["sh", "-c", "case \"$*\" in -*liblockfence.so*) set -- --appendonly yes --appendfsync always \"$@\" ;; esac; exec docker-entrypoint.sh \"$@\"", "sh"]
CMD ["--loadmodule", "/usr/lib/redis/modules/liblockfence.so"]
