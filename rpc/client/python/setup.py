"""Generates blixard.v1 from the .proto files of the repository, whenever pip builds the package."""

import subprocess
from pathlib import Path

from setuptools import setup

# A source distribution has the generated code, and not the repository around it.
if Path("buf.gen.yaml").exists():
    subprocess.run(["buf", "generate"], check=True)

setup()
