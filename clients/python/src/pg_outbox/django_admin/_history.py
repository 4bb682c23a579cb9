"""Who has done what to a message. It is kept in the admin's own log, and outlasts the message."""

from collections.abc import Collection, Sequence
from typing import Any

from django.contrib.admin.models import LogEntry
from django.contrib.admin.options import get_content_type_for_model
from django.core.paginator import Paginator
from django.db import router
from django.template.response import TemplateResponse

from .models import Message

_PER_PAGE = 100


def database() -> str:
    alias: str = router.db_for_write(LogEntry)
    return alias


def entries(key: str | None = None) -> Any:
    """Returns a QuerySet for one message or for all, with the latest first. A replica could lack that one."""
    found = LogEntry.objects.using(database()).filter(content_type=get_content_type_for_model(Message)).order_by("-pk")
    return found if key is None else found.filter(object_id=key)


def record(user: Any, messages: Sequence[Message], past: str, flag: int) -> None:
    for message in messages:
        message.last_action = past
    if messages:
        LogEntry.objects.log_actions(user.pk, messages, flag, f"{past}.")


def position() -> int:
    """Later entries have higher numbers."""
    return entries().values_list("pk", flat=True).first() or 0


def count_since(since: int, keys: Collection[str], past: str) -> int:
    """Counts those of these messages to which anybody has done this action after that position()."""
    found = entries().filter(pk__gt=since, object_id__in=keys, change_message=f"{past}.")
    return len(set(found.values_list("object_id", flat=True)))


def page(admin: Any, request: Any, key: str | None, list_url: str) -> Any:
    shown = Paginator(entries(key).select_related("user"), _PER_PAGE).get_page(request.GET.get("p"))
    context = {
        **admin.admin_site.each_context(request),
        "title": "History of all messages" if key is None else "History of a message",
        "subtitle": None,
        "opts": admin.opts,
        "media": admin.media["css"],
        "list_url": list_url,
        "page": shown,
        "rows": [(entry, entry.object_repr.removeprefix(entry.change_message.rstrip("."))) for entry in shown],
    }
    request.current_app = admin.admin_site.name
    return TemplateResponse(request, "admin/pg_outbox_admin/message/history.html", context)
