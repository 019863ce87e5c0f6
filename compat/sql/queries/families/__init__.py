"""Patterns of functions, a module for each family. `expressions` describes their form."""
