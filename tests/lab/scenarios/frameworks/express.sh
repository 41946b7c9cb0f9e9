#!/bin/sh
# Adds orders to the generated Express project, and lays it out for Kamal. Each order is a file.
set -eu
cat > routes/orders.js <<'END'
const crypto = require('node:crypto');
const fs = require('node:fs');
const router = require('express').Router();

const folder = `${process.env.STORAGE ?? 'storage'}/orders`;
fs.mkdirSync(folder, { recursive: true });

router.all('/', (request, response) => {
  if (request.method === 'POST') {
    fs.writeFileSync(`${folder}/${crypto.randomUUID()}`, '');
  }
  const count = fs.readdirSync(folder).length;
  response.send(`version 1, orders: ${count}`);
});

module.exports = router;
END
sed -i "/^app.use('\/users'/a app.use('/orders', require('./routes/orders'));" app.js
sed -i 's/"name": "express"/"name": "shop"/' package.json

mkdir config
cat > config/deploy.yml <<'END'
service: shop
image: shop
servers:
  web:
    - h1
proxy:
  ssl: true
  host: shop.example.com
  healthcheck:
    path: /orders
volumes:
  - "shop_storage:/app/storage"
END
