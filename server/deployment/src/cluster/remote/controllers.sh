# shellcheck shell=sh
# Stops kube-controller-manager on a kubeadm node for as long as a session holds the lock. It follows machine.sh.
#
# The manifest gets a name that the kubelet ignores. Before that, a unit is started and enabled that waits for the lock, and
# then gives the name back and removes itself. So the pod returns however the session ends, and also after a power cut.

MANIFEST=/etc/kubernetes/manifests/kube-controller-manager.yaml
HIDDEN=/etc/kubernetes/manifests/.kube-controller-manager.paused
UNIT=kelson-resume-controllers.service
UNIT_FILE=/etc/systemd/system/$UNIT
UNIT_LINK=/etc/systemd/system/multi-user.target.wants/$UNIT

# A manifest that somebody has installed meanwhile is newer, and stays.
RESUME="if [ -e $MANIFEST ] || [ ! -e $HIDDEN ]; then rm -f $HIDDEN; else mv $HIDDEN $MANIFEST; fi && sync -f ${MANIFEST%/*}"

# The kernel keeps only the first 15 bytes of a name, and Calico's kube-controllers has the same ones.
has_controllers() {
  grep -l -s -x kube-controller /proc/[0-9]*/comm | sed 's/comm$/cmdline/' | xargs -r grep -l -s kube-controller-manager | grep -q .
}
lacks_controllers() { ! has_controllers; }

# The kubelet reads its manifests every 20 s, and gives a pod 30 s to end.
await() { # CONDITION
  for _ in $(seq 300); do
    if "$1"; then return 0; fi
    sleep 0.2
  done
  return 1
}

pause_controllers() {
  [ -e $MANIFEST ] || [ -e $HIDDEN ] || return 0
  mkdir -p "${UNIT_LINK%/*}"
  printf '%s\n' '[Unit]' 'Description=Start kube-controller-manager again after a write of kelson' "RequiresMountsFor=${MANIFEST%/*}" \
    '[Service]' "ExecStart=/bin/sh -c 'exec 9< $BASE && flock 9 && $RESUME && rm -f $UNIT_LINK $UNIT_FILE'" > $UNIT_FILE
  chmod 0644 $UNIT_FILE
  ln -sf $UNIT_FILE $UNIT_LINK
  sync -f $UNIT_FILE
  systemctl daemon-reload
  systemctl restart $UNIT
  [ ! -e $MANIFEST ] || mv -f $MANIFEST $HIDDEN
  await lacks_controllers || fail "the kubelet has not stopped it within a minute"
}

resume_controllers() {
  sh -c "$RESUME"
  [ ! -e $MANIFEST ] || await has_controllers || fail "its manifest is back, but the kubelet has not started it within a minute"
}
