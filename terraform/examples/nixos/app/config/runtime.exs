import Config

{:ok, address} = System.get_env("BIND", "0.0.0.0") |> to_charlist() |> :inet.parse_address()

config :shop,
  role: System.get_env("ROLE", "web"),
  address: address,
  port: String.to_integer(System.get_env("PORT", "8080")),
  secret_key_base: System.get_env("SECRET_KEY_BASE"),
  # Not RELEASE_ROOT or Application.app_dir/1: with Nix, those are in the read-only store.
  root: System.get_env("DEPLOYINATOR_ROOT", File.cwd!())
