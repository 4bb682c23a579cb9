"""A user of the admin, who sends what the pages' forms have."""

import re
from html import unescape

from django.contrib.admin.models import LogEntry
from django.contrib.auth.models import Permission, User
from django.test import Client

LIST = "/admin/pg_outbox_admin/message/"


def notices(response):
    return [str(notice) for notice in response.context["messages"]]


class Staff:
    def __init__(self, name, permissions):
        self.user = User.objects.create(username=name, is_staff=True)
        names = [f"{permission}_message" for permission in permissions]
        self.user.user_permissions.set(Permission.objects.filter(codename__in=names))
        self.client = Client()
        self.client.force_login(self.user)

    def messages(self, query=""):
        rows = self.client.get(LIST + query).context["cl"].result_list
        return {f"{row.aggregate_id} {row.event_type}": row for row in rows}

    def states(self, query=""):
        return [(name, row.get_state_display()) for name, row in self.messages(query).items()]

    def details(self, name, query=""):
        return self.client.get(f"{LIST}{self.messages(query)[name].pk}/change/").text

    def ask(self, action, *names, query=""):
        messages = self.messages(query)
        form = {"action": action, "index": 0, "_selected_action": [messages[name].pk for name in names]}
        return self.client.post(LIST + query, form, follow=True)

    def confirm(self, question, **fields):
        """Returns the notices of the page that follows."""
        ((url, form),) = re.findall(r'<form method="post" action="(.*?)">(.*?)</form>', question.text, re.DOTALL)
        hidden = {name: unescape(value) for name, value in re.findall(r'"hidden" name="(\w+)" value="(.*?)"', form)}
        return notices(self.client.post(unescape(url), hidden | fields, follow=True))

    def act(self, action, *names, query="", **fields):
        return self.confirm(self.ask(action, *names, query=query), **fields)

    def history(self):
        entries = LogEntry.objects.filter(user=self.user).order_by("pk")
        return [(re.search(r"order .*(?= \()", entry.object_repr)[0], entry.change_message) for entry in entries]
