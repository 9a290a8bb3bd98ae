#!/bin/sh
# Copies each member's directory to /etc/kelson on its machine. With --restart, it also restarts the members one at a time.
# By default, all members are meant. It makes the checks of `kelson cluster apply`, and asks no question.
#
#   ./push [--restart] [NAME[=ADDRESS]...]
cd "$(dirname "$0")" && exec kelson cluster push . "$@"
