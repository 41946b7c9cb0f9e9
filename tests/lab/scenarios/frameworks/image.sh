#!/bin/sh
# Turns the Express project into an image for Fly.io, whose volume only fly.toml names. Without a
# registry, the base image is made from this system's Node.js.
set -eu
rm -r config
cat > Dockerfile <<'END'
FROM node
WORKDIR /app
COPY . .
ENV NODE_ENV=production STORAGE=/data
USER node
EXPOSE 3000
CMD ["node", "bin/www"]
END

cat > fly.toml <<'END'
app = "shop"

[http_service]
internal_port = 3000

[[http_service.checks]]
method = "GET"
path = "/orders"

[mounts]
source = "data"
destination = "/data"
END

mkdir -p /tmp/base/etc
echo 'node:x:1000:1000::/:' > /tmp/base/etc/passwd
echo 'node:x:1000:' > /tmp/base/etc/group
ldd /usr/bin/node | grep -oP '/\S+(?= \(0x)' |
    xargs cp --parents --dereference --recursive --target-directory=/tmp/base /usr/bin/node /usr/share/nodejs
tar -C /tmp/base -c . | docker import --change 'ENV PATH=/usr/bin' - node
