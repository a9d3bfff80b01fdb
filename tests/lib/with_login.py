"""The bench's cluster, whose nodes ask for a login at their API."""

from cluster import Cluster

LOGIN = ("operator", "let-me-in")


class WithLogin(Cluster):
    def node_settings(self, node):
        settings = super().node_settings(node)
        settings["restapi"]["authentication"] = dict(zip(("username", "password"), LOGIN, strict=True))
        return settings
