class CreateTables < ActiveRecord::Migration[6.1]
  def change
    create_table(:notes) { |t| t.text :text }
    create_table :delayed_jobs do |t|
      t.integer :priority, :attempts, default: 0
      t.text :handler, :last_error, :locked_by, :queue
      t.datetime :run_at, :locked_at, :failed_at
    end
  end
end
