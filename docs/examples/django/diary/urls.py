from django.http import HttpRequest, JsonResponse
from django.urls import path
from diary.models import Note


def latest(request: HttpRequest) -> JsonResponse:
    return JsonResponse({"note": Note.objects.values().last()})


def health(request: HttpRequest) -> JsonResponse:
    Note.objects.first()
    return JsonResponse({})


urlpatterns = [path("", latest), path("healthz", health)]
