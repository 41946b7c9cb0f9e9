defmodule Shop do
  @moduledoc "An example application with a web server, a worker and a migration."

  @spec version() :: String.t()
  def version, do: to_string(Application.spec(:shop, :vsn))
end
