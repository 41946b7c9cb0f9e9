#!/bin/sh
# Creates a FastAPI project with Alembic and SQLite, laid out for Fly.io. FastAPI has no generator.
# The project has no page at /, and no file names a health check.
set -eu
printf '%s\n' alembic fastapi uvicorn > requirements.txt
python3 -m venv ~/venv
pip install --quiet -r requirements.txt
alembic init migrations
sed -i 's|^sqlalchemy.url = .*|sqlalchemy.url = sqlite:///storage/shop.sqlite3|' alembic.ini
alembic revision --message orders
sed -i '0,/^    pass$/s//    op.create_table("orders", sa.Column("id", sa.Integer, primary_key=True))/' \
    migrations/versions/*.py

cat > Procfile <<'END'
release: alembic upgrade head
web: uvicorn main:app --host 0.0.0.0 --port $PORT
END

cat > fly.toml <<'END'
app = "shop"

[mounts]
source = "storage"
destination = "/app/storage"
END

cat > main.py <<'END'
import os

from fastapi import FastAPI
from fastapi.responses import PlainTextResponse
from sqlalchemy import create_engine, text

SECRET_KEY = os.environ["SECRET_KEY"]
app = FastAPI(default_response_class=PlainTextResponse)
engine = create_engine("sqlite:///storage/shop.sqlite3")


@app.get("/orders")
def orders():
    with engine.connect() as database:
        count = database.scalar(text("SELECT count(*) FROM orders"))
    return f"version 1, orders: {count}"


@app.post("/orders")
def add_order():
    with engine.begin() as database:
        database.execute(text("INSERT INTO orders DEFAULT VALUES"))
    return orders()
END
