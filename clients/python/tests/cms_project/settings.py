"""A project with Wagtail, and with the stock middleware that reads the database."""

SECRET_KEY = "only for tests"
ALLOWED_HOSTS = ["*"]
ROOT_URLCONF = "test_cms"
STATIC_URL = "/static/"
SITE_ID = 1
INSTALLED_APPS = [
    "reeve.django",
    *(f"django.contrib.{name}" for name in ("auth", "contenttypes", "flatpages", "postgres", "redirects", "sites")),
    *(f"wagtail.{name}" for name in ("admin", "contrib.forms", "contrib.redirects", "search", "users")),
    "wagtail",
    "taggit",
]
DATABASES = {"default": {"ENGINE": "reeve.django"}}
MIDDLEWARE = [
    "reeve.django.TenantMiddleware",
    "django.contrib.sites.middleware.CurrentSiteMiddleware",
    "django.contrib.flatpages.middleware.FlatpageFallbackMiddleware",
    "django.contrib.redirects.middleware.RedirectFallbackMiddleware",
    "wagtail.contrib.redirects.middleware.RedirectMiddleware",
]
REEVE_EXCLUDE = ["/health", "/static/*"]
