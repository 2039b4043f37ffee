"""Download Python packages with pip and programs from conda-forge, without root."""
