"""A project with Django's stock applications, set up as the guide says."""

SECRET_KEY = "only for tests, and long enough for HS256"
ALLOWED_HOSTS = ["*"]
ROOT_URLCONF = "ward.views"
DEFAULT_AUTO_FIELD = "django.db.models.BigAutoField"
PASSWORD_HASHERS = ["django.contrib.auth.hashers.MD5PasswordHasher"]
INSTALLED_APPS = [
    *(f"django.contrib.{name}" for name in ("auth", "contenttypes", "postgres", "sessions", "sites")),
    "ward",
]
SITE_ID = 1
TEMPLATES = [{"BACKEND": "django.template.backends.django.DjangoTemplates"}]
STORAGES = {"default": {"BACKEND": "django.core.files.storage.InMemoryStorage"}}
CACHES = {
    "default": {"BACKEND": "django.core.cache.backends.locmem.LocMemCache"},
    "rates": {"BACKEND": "django.core.cache.backends.locmem.LocMemCache", "LOCATION": "rates"},
}
CHANNEL_LAYERS = {"default": {"BACKEND": "channels.layers.InMemoryChannelLayer"}}

DATABASES = {"default": {"ENGINE": "reeve.django", "ATOMIC_REQUESTS": True}}
MIDDLEWARE = [
    "reeve.django.TenantMiddleware",
    "django.contrib.sessions.middleware.SessionMiddleware",
    "django.contrib.auth.middleware.AuthenticationMiddleware",
]
REEVE_EXCLUDE = ["/health", "/public/*"]
REEVE_SHARED = {"caches": ["rates"], "signatures": ["oauth"]}
