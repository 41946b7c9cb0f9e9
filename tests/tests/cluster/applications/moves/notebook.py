"""Stores each note in SQLite and in a file, and then confirms it.

The file is rewritten from memory, so a second process would lose notes.
"""

import os
import pathlib
import socket
import sqlite3

FILE = pathlib.Path("storage/notes.txt")
notes = FILE.read_text() if FILE.exists() else ""
database = sqlite3.connect("storage/notes.db", isolation_level=None)
database.execute("PRAGMA journal_mode = WAL")
database.execute("CREATE TABLE IF NOT EXISTS notes (note TEXT)")

address = (os.environ["DEMO_BIND"], int(os.environ["PORT"]))
server = socket.create_server(address)
while True:
    with server.accept()[0] as client:
        note = client.recv(4096).decode()
        if note.startswith("GET "):
            client.sendall(b"HTTP/1.0 200 OK\r\nContent-Length: 0\r\n\r\n")
        elif note == "file":
            client.sendall(FILE.read_bytes())
        elif note == "database":
            rows = database.execute("SELECT note FROM notes")
            client.sendall("\n".join(row[0] for row in rows).encode())
        elif note:
            database.execute("INSERT INTO notes VALUES (?)", [note])
            notes += note + "\n"
            FILE.with_suffix(".new").write_text(notes)
            FILE.with_suffix(".new").replace(FILE)
            client.sendall(b"stored")
