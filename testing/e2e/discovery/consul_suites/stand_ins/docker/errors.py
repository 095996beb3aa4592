"""The exceptions that py-consul's fixtures import."""


class APIError(Exception):
    pass


class NotFound(APIError):
    pass
