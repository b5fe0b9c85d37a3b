"""The web console: an ASGI application that renders pages from the public client API, as the logged-in user.

`app` assembles it. `access` decides who a request comes from, `pages` has the handlers, and `templates` and `static`
have the HTML, CSS and JavaScript.
"""
