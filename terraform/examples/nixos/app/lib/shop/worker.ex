defmodule Shop.Worker do
  @moduledoc "Logs a line every ten seconds. A real application would run Oban or Broadway here."

  use GenServer
  require Logger

  @interval_ms 10_000

  @spec start_link(term()) :: GenServer.on_start()
  def start_link(_arguments), do: GenServer.start_link(__MODULE__, 1)

  @impl true
  @spec init(pos_integer()) :: {:ok, pos_integer()}
  def init(job) do
    send(self(), :work)
    {:ok, job}
  end

  @impl true
  @spec handle_info(:work, pos_integer()) :: {:noreply, pos_integer()}
  def handle_info(:work, job) do
    Logger.info("shop #{Shop.version()} finished job #{job}")
    notify_ready(System.get_env("NOTIFY_SOCKET"))
    Process.send_after(self(), :work, @interval_ms)
    {:noreply, job + 1}
  end

  # A worker has no port to probe, so a rollout waits for this message. Repeating it is harmless.
  @spec notify_ready(String.t() | nil) :: :ok
  defp notify_ready(nil), do: :ok
  defp notify_ready("@" <> abstract_name), do: notify_ready(<<0>> <> abstract_name)

  defp notify_ready(path) do
    {:ok, socket} = :gen_udp.open(0, [:local])
    _ = :gen_udp.send(socket, {:local, path}, 0, "READY=1")
    :gen_udp.close(socket)
  end
end
