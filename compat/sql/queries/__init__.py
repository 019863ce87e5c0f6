"""Seeded random SQL.

`schema` has the tables, `expressions` the typed expressions, and `statements` the queries around
them. Each module of `families` adds patterns of functions.
"""
