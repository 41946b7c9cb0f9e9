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
    Process.send_after(self(), :work, @interval_ms)
    {:noreply, job + 1}
  end
end
