require "bundler/setup"
require "active_record/railtie"
require "action_controller/railtie"
require "delayed_job_active_record"

class Notes < Rails::Application
  config.load_defaults 6.1
  config.eager_load = true
  config.active_record.dump_schema_after_migration = false
end
