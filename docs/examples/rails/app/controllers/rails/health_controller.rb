# Rails 7.1 and later have their own. This one also checks the database.
class Rails::HealthController < ActionController::Base
  def show
    render plain: Note.count
  end
end
