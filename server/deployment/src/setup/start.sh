#!/bin/sh
# Copies the files to the machines, starts every member that is down, and waits until all of them serve. It is
# `kelson cluster apply` without its question and without restarts. If it is interrupted, run it again.
exec kelson cluster start -- "$(dirname "$0")"
