#!/bin/sh
# CRIU's action script. Just before the freeze, it removes the moving address and records the time.
[ "$CRTOOLS_SCRIPT_ACTION" = pre-dump ] || exit 0
[ -z "$ADDRESS" ] || ip address del "$ADDRESS/32" dev "$DEVICE" || exit
: >"$CRTOOLS_IMAGE_DIR/frozen"
