class NotesController < ActionController::Base
  def latest
    Note.delay.add
    render plain: Note.last&.text
  end
end
