from .fixtures import checkout, new_server, reader

__all__ = ["checkout", "new_server", "reader"]
