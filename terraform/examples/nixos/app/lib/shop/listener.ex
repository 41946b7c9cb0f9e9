defmodule Shop.Listener do
  @moduledoc "Accepts connections on `PORT`. A real application would use Bandit or Cowboy."

  use Task, restart: :permanent
  require Logger

  @shutdown_ms 10_000

  @spec start_link(term()) :: {:ok, pid()}
  def start_link(_arguments), do: Task.start_link(&listen/0)

  @spec listen() :: no_return()
  defp listen do
    port = Application.fetch_env!(:shop, :port)
    address = Application.fetch_env!(:shop, :address)
    options = [:binary, ip: address, active: false, reuseaddr: true, backlog: 1024]
    {:ok, listener} = :gen_tcp.listen(port, options)
    Logger.info("shop #{Shop.version()} listens on port #{port}")
    accept(listener)
  end

  @spec accept(:gen_tcp.socket()) :: no_return()
  defp accept(listener) do
    {:ok, socket} = :gen_tcp.accept(listener)

    {:ok, pid} =
      Task.Supervisor.start_child(Shop.Requests, Shop.Request, :serve, [socket],
        shutdown: @shutdown_ms
      )

    # This fails only if the request has already been answered.
    _ = :gen_tcp.controlling_process(socket, pid)
    accept(listener)
  end
end
