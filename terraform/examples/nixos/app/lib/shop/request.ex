defmodule Shop.Request do
  @moduledoc "Answers one HTTP request, and closes the connection."

  @timeout_ms 5_000
  @max_line_bytes 8_192
  @max_body_bytes 1_000_000

  @spec serve(:gen_tcp.socket()) :: :ok
  def serve(socket) do
    # Makes the supervisor wait for this request at shutdown.
    Process.flag(:trap_exit, true)

    with :ok <- :inet.setopts(socket, packet: :http_bin, packet_size: @max_line_bytes),
         {:ok, {:http_request, method, {:abs_path, target}, _version}} <- read(socket, 0),
         {:ok, length} <- read_headers(socket, 0),
         :ok <- skip_body(socket, length) do
      [path | _query] = String.split(target, "?")
      {status, body} = route(method, path)
      headers = "content-type: text/plain\r\ncontent-length: #{byte_size(body)}\r\n"
      :gen_tcp.send(socket, "HTTP/1.1 #{status}\r\n#{headers}connection: close\r\n\r\n#{body}")
    end

    :gen_tcp.close(socket)
  end

  @spec route(atom() | String.t(), String.t()) :: {String.t(), String.t()}
  defp route(:GET, "/up") do
    if Application.fetch_env!(:shop, :broken),
      do: {"503 Service Unavailable", "broken on purpose\n"},
      else: {"200 OK", "ok\n"}
  end

  defp route(method, path) when {method, path} == {:GET, "/"} or method == :POST do
    secret = if Application.fetch_env!(:shop, :secret_key_base), do: "present", else: "missing"
    {"200 OK", "shop #{Shop.version()} secret=#{secret}\n"}
  end

  defp route(_method, _path), do: {"404 Not Found", "not found\n"}

  # Returns the length of the body.
  @spec read_headers(:gen_tcp.socket(), non_neg_integer()) :: {:ok, non_neg_integer()} | :error
  defp read_headers(socket, length) do
    case read(socket, 0) do
      {:ok, :http_eoh} ->
        {:ok, length}

      {:ok, {:http_header, _, :"Content-Length", _, value}} ->
        case Integer.parse(value) do
          {length, ""} when length in 0..@max_body_bytes -> read_headers(socket, length)
          _ -> :error
        end

      {:ok, {:http_header, _, _, _, _}} ->
        read_headers(socket, length)

      _ ->
        :error
    end
  end

  # Closing a socket with unread data would reset the connection.
  @spec skip_body(:gen_tcp.socket(), non_neg_integer()) :: :ok | {:error, term()}
  defp skip_body(_socket, 0), do: :ok

  defp skip_body(socket, length) do
    with :ok <- :inet.setopts(socket, packet: :raw, packet_size: 0),
         {:ok, _body} <- read(socket, length),
         do: :ok
  end

  @spec read(:gen_tcp.socket(), non_neg_integer()) :: {:ok, term()} | {:error, term()}
  defp read(socket, length), do: :gen_tcp.recv(socket, length, @timeout_ms)
end
