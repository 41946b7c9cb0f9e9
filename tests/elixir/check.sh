#!/bin/sh
# Checks the example's Elixir application: format, compiler warnings and types. Usage: check.sh SCRATCH_DIR
set -eu
app=$(cd "$(dirname "$0")/../../terraform/examples/nixos/app" && pwd)
export HOME="$1" MIX_BUILD_PATH="$1/build" MIX_ENV=prod LANG=C.UTF-8
cd "$app"
shellcheck rel/env.sh.eex
mix "do" format --check-formatted + compile --warnings-as-errors

# Only the modules that the application calls: all of OTP and Elixir would take minutes.
libraries=$(elixir -e 'for m <- [:erlang, :gen_tcp, :gen_udp, :inet, Application, File, GenServer, Integer, IO, Path, Process,
  String, Supervisor, Task, Task.Supervisor], do: IO.puts(:code.where_is_file(~c"#{m}.beam"))')
elixir_beams=$(elixir -e 'IO.puts(:code.lib_dir(:elixir))')/ebin
echo "$libraries" | xargs dialyzer --quiet -pa "$elixir_beams" --build_plt --output_plt "$1/plt"
dialyzer --quiet -pa "$elixir_beams" --plt "$1/plt" "$MIX_BUILD_PATH/lib/shop/ebin"
