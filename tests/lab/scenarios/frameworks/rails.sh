#!/bin/sh
# Creates a Rails project with SQLite, from Debian's gems. Its production settings are the
# generator's, which redirect every request that did not arrive over HTTPS.
set -eu
rails new . --name=shop --quiet --minimal --skip-bundle --skip-git --skip-docker --skip-test \
    --skip-brakeman --skip-rubocop --skip-ci --skip-dev-gems --skip-asset-pipeline
bundle install --local --quiet
bin/rails generate model Order --quiet
sed -i 's|# database: path/to/persistent/storage/|database: storage/|' config/database.yml
sed -i '1a\  match "orders", to: "orders#index", via: [:get, :post]' config/routes.rb

cat > app/controllers/orders_controller.rb <<'END'
class OrdersController < ApplicationController
  skip_forgery_protection

  def index
    Order.create! if request.post?
    render plain: "version 1, orders: #{Order.count}"
  end
end
END
