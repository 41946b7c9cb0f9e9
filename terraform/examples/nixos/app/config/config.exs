import Config

# Read at build time. A broken release fails its health check, to demonstrate a rollback.
config :shop, broken: System.get_env("SHOP_BROKEN") == "true"
