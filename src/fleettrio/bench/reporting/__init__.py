"""Records, tables, plots and flame graphs of benchmark results."""
