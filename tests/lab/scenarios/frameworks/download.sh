#!/bin/sh
# Usage: download.sh FOLDER
# Does the part of creating the projects that needs a network, which the scenarios lack: it
# downloads the wheels, and generates the Node.js projects with their packages.
set -eu
requirements=$(realpath "$(dirname "$0")/requirements.txt")
cd "$1"

"${PYTHON:-python3}" -m pip download --quiet --disable-pip-version-check --no-input \
    --python-version 3.13 --only-binary :all: --require-hashes -r "$requirements" --dest wheels

# The date pins the indirect dependencies too, without a generated lock file in the repository.
export npm_config_before=2027-01-01 npm_config_cache="$PWD/npm-cache"
export npm_config_ignore_scripts=true npm_config_audit=false npm_config_fund=false
npm install --prefix generators create-next-app@16.4.3 express-generator@4.16.1

generators/node_modules/.bin/express --view=ejs express
npm install --prefix express

# The default template downloads fonts during each build. The generator saves its answers under
# XDG_CONFIG_HOME.
CI=1 XDG_CONFIG_HOME="$PWD/generators" generators/node_modules/.bin/create-next-app nextjs \
    --yes --empty --javascript --app --no-tailwind --no-eslint --no-agents-md --no-agent-feedback \
    --use-npm --disable-git

rm -r generators npm-cache
