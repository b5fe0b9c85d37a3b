"""Django's connections around jobs. Its settings are global, so the cases run in a process of their own."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

SETTINGS = """
INSTALLED_APPS = ["django.contrib.contenttypes"]
DATABASES = {"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": "shop.db"}}
"""
LOAD = """
from logcluster.apps.worker.loading import load_handler
load_handler("shop:work")
from django.apps import apps
assert apps.ready
"""


def run(folder, *arguments, settings=SETTINGS):
    (folder / "settings.py").write_text(settings)
    paths = os.pathsep.join([str(folder), *sys.path])
    environment = os.environ | {"DJANGO_SETTINGS_MODULE": "settings", "PYTHONPATH": paths}
    done = subprocess.run([sys.executable, *arguments], cwd=folder, env=environment, capture_output=True, text=True)
    assert done.returncode == 0, done.stderr


@pytest.mark.parametrize(
    ("module", "more_settings"),
    [
        ("import django.contrib.contenttypes.models", ""),
        ("", ""),
        ("import os, django; os.environ['SHOP'] = ''; django.setup()", "import os; os.environ['SHOP']"),
    ],
)
def test_django_is_set_up_unless_the_application_does_it(tmp_path, module, more_settings):
    (tmp_path / "shop.py").write_text(f"{module}\ndef work(job): ...")
    run(tmp_path, "-c", LOAD, settings=SETTINGS + more_settings)


def test_djangos_connections_are_replaced(tmp_path):
    run(tmp_path, str(Path(__file__).with_name("django_cases.py")))
