import folkmoot.gunicorn

post_worker_init, worker_exit = folkmoot.gunicorn.hooks("django_service:lifecycle")
