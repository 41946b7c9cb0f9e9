#!/bin/sh
# Adds orders to the generated Next.js project, and lays it out for Fly.io. Each order is a file.
set -eu
sed -i 's/"name": "nextjs"/"name": "shop"/' package.json
cat > fly.toml <<'END'
app = "shop"

[mounts]
source = "storage"
destination = "/app/storage"
END

cat > app/orders.js <<'END'
import { readdirSync } from "node:fs";

export function summary() {
  const count = readdirSync("storage").length;
  return `version 1, orders: ${count}`;
}
END

cat > app/page.js <<'END'
import { connection } from "next/server";
import { summary } from "./orders";

export const instant = false;

export default async function Home() {
  await connection();
  return <main>{summary()}</main>;
}
END

mkdir app/orders
cat > app/orders/route.js <<'END'
import { randomUUID } from "node:crypto";
import { writeFileSync } from "node:fs";
import { connection } from "next/server";
import { summary } from "../orders.js";

export async function GET() {
  await connection();
  return new Response(summary());
}

export async function POST() {
  writeFileSync(`storage/${randomUUID()}`, "");
  return GET();
}
END
