defmodule Shop.MixProject do
  use Mix.Project

  @spec project() :: keyword()
  def project do
    [
      app: :shop,
      version: System.get_env("SHOP_VERSION", "1.0.0"),
      elixir: "~> 1.14",
      releases: [shop: [include_executables_for: [:unix]]]
    ]
  end

  @spec application() :: keyword()
  def application do
    [mod: {Shop.Application, []}, extra_applications: [:logger]]
  end
end
