"""Tests that run the command blocks of the manual as they are written."""
