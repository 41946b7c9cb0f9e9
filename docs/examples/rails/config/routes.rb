Rails.application.routes.draw do
  root "notes#latest"
  get "/up", to: "rails/health#show"
end
