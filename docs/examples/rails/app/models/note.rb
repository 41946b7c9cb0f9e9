class Note < ActiveRecord::Base
  def self.add = create!(text: "#{File.basename($0)} of #{ENV["DEPLOYINATOR_RELEASE"]}")
end
