import json

from django.http import HttpRequest, JsonResponse, StreamingHttpResponse
from django.urls import path

from reeve import current_tenant
from reeve.django import get_reeve

from .models import Visit


def visits(request: HttpRequest) -> JsonResponse:
    if request.method == "POST":
        try:
            body = json.loads(request.body)
            mrn, reason = str(body["mrn"]), str(body["reason"])
        except (ValueError, KeyError, TypeError):
            return JsonResponse({"error": "send JSON with mrn and reason"}, status=400)
        return JsonResponse({"id": Visit.objects.create(mrn=mrn, reason=reason).pk}, status=201)
    rows = Visit.objects.order_by("id").values("mrn", "reason")
    return JsonResponse({"hospital": current_tenant().slug, "visits": list(rows)})


def export(request: HttpRequest) -> StreamingHttpResponse:
    rows = Visit.objects.order_by("id").values("mrn", "reason").iterator(chunk_size=100)
    return StreamingHttpResponse((json.dumps(row) + "\n" for row in rows), content_type="application/jsonl")


def health(request: HttpRequest) -> JsonResponse:
    ok = get_reeve().health().ok
    return JsonResponse({"ok": ok}, status=200 if ok else 503)


urlpatterns = [path("visits", visits), path("visits.jsonl", export), path("health", health)]
