"""Scenarios of `kelson cluster` on hosts with the real systemd."""
