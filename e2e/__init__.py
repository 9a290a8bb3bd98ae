"""The end-to-end tests, which run Kelson beside real programs. docs/internals/testing.md explains how to run them."""
