defmodule Shop.Application do
  @moduledoc "Starts the web server or the worker. One release serves both."

  use Application

  @impl true
  @spec start(Application.start_type(), term()) :: {:ok, pid()} | {:error, term()}
  def start(_type, _arguments) do
    role = Application.fetch_env!(:shop, :role)
    Supervisor.start_link(children(role), strategy: :one_for_one, name: Shop.Supervisor)
  end

  # On SIGTERM, children stop in reverse order: the listener closes, then open requests finish.
  @spec children(String.t()) :: [module() | {module(), keyword()}]
  defp children("web"), do: [{Task.Supervisor, name: Shop.Requests}, Shop.Listener]
  defp children("worker"), do: [Shop.Worker]
end
