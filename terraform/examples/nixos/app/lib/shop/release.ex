defmodule Shop.Release do
  @moduledoc "Tasks for `bin/shop eval`, which starts neither the web server nor the worker."

  @doc """
  Runs once for each release, on one host. An exception fails the rollout.

  The example has no database, so this only records the version in `tmp/migrated` on that host.
  With Ecto, replace the file operations with:

      {:ok, _, _} = Ecto.Migrator.with_repo(Shop.Repo, &Ecto.Migrator.run(&1, :up, all: true))
  """
  @spec migrate() :: :ok
  def migrate do
    _ = Application.load(:shop)
    folder = Path.join(Application.fetch_env!(:shop, :root), "tmp")
    File.mkdir_p!(folder)
    File.write!(Path.join(folder, "migrated"), Shop.version() <> "\n", [:append])
    IO.puts("migrated to shop #{Shop.version()}")
  end
end
