#!/bin/bash
# The life of the package under systemd, from installation to purge.
# shellcheck source-path=SCRIPTDIR
. "$(dirname "$0")/common.sh"
trap '[ -e passed ] || journalctl --no-pager --lines 30' EXIT
config=/etc/annulus/annulus.toml

unit() { systemctl show --value --property "$1" annulus; }
# The clean root has its package lists, and reading them is no part of the trial.
apt() { apt-get --yes -o Dir::Etc::SourceList=/dev/null -o Dpkg::Options::=--force-confold "$@"; }

step "install, three nodes, a write, a killed node, a read"
began=$(date +%s%3N)
says '^a node can run here' apt install ./annulus.deb
sed -n '/^Setting up/,$p' <<<"$said"
setpriv --reuid nobody --regid nogroup --clear-groups annulus dev --nodes 3 --dir /var/tmp/dev >dev.log 2>&1 &
cluster=$!
soon '^ready' cat dev.log
says '^OK$' redis-cli -p 7379 set greeting hello
annulus dev kill 0 --dir /var/tmp/dev
soon refused fails redis-cli -p 7379 ping
says '^hello$' redis-cli -p 7479 get greeting
took=$(($(date +%s%3N) - began))
echo "took $took ms of at most 60000"
((took <= 60000))
kill $cluster
wait $cluster

step "the files are in place, and no node was started"
says '^inactive$' unit ActiveState
says '^$' systemd-analyze verify --man=no annulus.service
says $config dpkg-query --show --showformat "\${Conffiles}" annulus
says denied fails runuser -u nobody cat $config
says denied fails runuser -u nobody ls /var/lib/annulus
says Usage annulus-load --help
says '^\.TH' zcat /usr/share/man/man1/annulus.1.gz
says 'Guarantees' cat /usr/share/doc/annulus/html/src/manual/guarantees.html
says annulus bash -c '. /usr/share/bash-completion/completions/annulus && complete -p annulus'

step "systemd starts the node, and starts it again after a kill"
echo 'requirepass = "trial"' >>$config
cp $config edited.toml
export REDISCLI_AUTH=trial ANNULUS_PASSWORD=trial
systemctl enable --now annulus
says '^serving$' unit StatusText
says '^OK$' redis-cli -p 7379 set greeting hello
says '^annulus$' stat --format %U "/proc/$(unit MainPID)"
says '^infinity$' unit LimitMEMLOCK
says '^524288$' unit LimitNOFILE
# The limits in force are lower where the machine of the trial may not raise its own.
grep -E 'open files|locked memory' "/proc/$(unit MainPID)/limits"
kill -KILL "$(unit MainPID)"
soon '^1$' unit NRestarts
soon '^hello$' redis-cli -p 7379 get greeting

step "the unit allows a snapshot, and hard links into it"
install -d -o annulus -g annulus /var/backups/annulus
annulus admin snapshot /var/backups/annulus/first
nsenter --mount --target "$(unit MainPID)" ln /var/lib/annulus/lock /var/backups/annulus/link

step "an upgrade keeps the process, the data and the configuration"
dpkg-deb --raw-extract annulus.deb next
sed -i '/^Version:/s/$/+next/' next/DEBIAN/control
echo '# A comment of the next version.' >>next$config
dpkg-deb -Znone --build next next.deb
process=$(unit MainPID)
says 'systemctl restart annulus' apt install ./next.deb
grep '^annulus:' <<<"$said"
says "^$process$" unit MainPID
cmp $config edited.toml
says denied fails runuser -u nobody cat $config
systemctl restart annulus
says '^hello$' redis-cli -p 7379 get greeting

step "a wrong configuration is named, breaks no installation, and is not started again and again"
echo 'memory-limt = "1gb"' >>$config
says 'refuses the configuration' dpkg --install next.deb
systemctl restart annulus || true
soon '^failed$' unit ActiveState
soon memory-limt journalctl --unit annulus
says 'cannot run yet' dpkg --install next.deb
cp edited.toml $config
systemctl start annulus
soon '^hello$' redis-cli -p 7379 get greeting

step "removal stops the node and keeps everything for the next installation"
says 'are kept' apt remove annulus
grep '^annulus:' <<<"$said"
[ ! -e /usr/bin/annulus ]
says refused fails redis-cli -p 7379 ping
says '^a node can run here' apt install ./next.deb
cmp $config edited.toml
says . annulus-inspect verify /var/lib/annulus
systemctl start annulus
soon '^hello$' redis-cli -p 7379 get greeting

step "a purge deletes data and configuration, and keeps the snapshot"
says 'data in /var/lib/annulus is deleted' apt purge annulus
grep '^annulus:' <<<"$said"
says '^$' find /etc /usr /var/lib -name '*annulus*'
[ -f /var/backups/annulus/first/node.meta ]

step "with every example of the configuration in force, the service founds a cluster with two other nodes"
says '^a node can run here' apt install ./annulus.deb
openssl rand -hex 32 >secret
install -o annulus -g annulus -m 600 secret /etc/annulus/secret
sed -i -E 's/^#([a-z])/\1/; s/10\.0\.0\./127.0.0./g; s/^requirepass.*/requirepass = "trial"/' $config
systemctl start annulus
says '^waiting: ' unit StatusText
for node in 2 3; do
    systemd-run --quiet --unit node$node annulus serve --config $config --listen 127.0.0.$node:7379 --http off \
        --unpinned --data /var/tmp/node$node
done
soon '^OK$' redis-cli -p 7379 set greeting again
systemctl stop annulus
soon '^again$' redis-cli -h 127.0.0.2 -p 7379 get greeting
systemctl stop node2 node3

step "the check names the two settings that a container needs"
says 'FAIL +io_uring.*seccomp' fails systemd-run --wait --pipe --uid annulus -p SystemCallErrorNumber=EPERM \
    -p 'SystemCallFilter=~io_uring_setup io_uring_enter io_uring_register' annulus check --config $config
says 'FAIL +locked memory' fails systemd-run --wait --pipe --uid annulus -p LimitMEMLOCK=64K annulus check --config $config

touch passed
