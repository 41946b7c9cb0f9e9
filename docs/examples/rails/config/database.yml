production:
  adapter: postgresql
  database: <%= ENV["PGDATABASE"] %>
