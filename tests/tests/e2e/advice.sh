# shellcheck shell=bash
# Run by advice.rs, in an empty folder that the nodes m1 and w1 see too.
# shellcheck source-path=SCRIPTDIR
. "$(dirname "$0")/session.sh"

mkdir -p shop/config
cd shop || exit
echo old >config/app.ini
cat >compose.yaml <<'END'
services:
  web: {image: skep/whoami, x-route: 'http://shop.test', stop_grace_period: 0s}
  db:
    image: busybox:test
    command: httpd -f -p 5432 -h /config
    stop_signal: SIGKILL
    restart: always
    volumes: [data:/data, ./config:/config]
volumes: {data: }
END
skep apply --wait=ready
says 'no changes' skep apply --service web
says 'no changes' skep apply --prune
says 'takes over' skep apply --import ./config --wait=ready

says app.ini skep stack files ls ./config
skep stack files get ./config/app.ini app.ini
echo new >>app.ini
skep stack files put app.ini ./config/app.ini
skep stack files chown -R 472:472 ./config
says new skep service exec db cat /config/app.ini
refused 'stop that first' skep stack files reset --force ./config

"$SKEP" port-forward db :5432 >forwarded 2>&1 &
soon grep -q Forwarding forwarded
says new curl -qfsS --noproxy '*' "http://$(grep -om1 '127.0.0.1:[0-9]*' forwarded | head -n1)/app.ini"
kill $!

skep service update -d --constraint-add node.hostname==m1 --limit-memory 200M --with-registry-auth shop_web
skep service update -d --constraint-rm node.hostname==m1 shop_web
skep service rollback -d shop_web
skep service scale -d shop_web=2
says 'replicas: 2 -> 1' skep apply --force --dry-run
skep apply --pull --dry-run
skep service rebalance --all
skep service logs --tail 50 shop_web
skep stack logs shop --since 1h --until 1s
skep stack metrics shop --since 2d
skep service metrics shop_web
says apply skep completion bash
says shop skep changes shop --since 3d
refused shop.test skep route retry shop.test
skep gateway update --nodes node.id!=gone
says gone skep gateway inspect
refused 'document stack.skep/none not found' skep doctor --discard stack.skep/none

skep backup-target add offsite s3://backups/shop --endpoint "$ENDPOINT" --keys-file "$KEYS" >../password
skep backup-target resume
skep stack protect shop --backup never --exclude ./config --standbys 1 -d
skep stack protect shop --off
skep stack backup shop
refused 'in progress' skep stack backup shop --cancel
skep stack restore shop --at 2100-01-01 --node-is-off --yes
refused 'in progress' skep stack restore shop --cancel
says shop skep stack backups shop --target offsite
skep stack backups shop --rm "$(skep stack backups shop --format '{{.ID}}')"
skep volume backup shop_data
skep volume backup shop_data --to offsite
skep volume restore shop_data --target offsite --as copy
refused 'm1 is up' skep volume failover shop_data --accept-loss
refused failover skep volume failover shop_data --acknowledge
refused shop_data skep volume forget shop_data
refused shop_data skep volume use shop_data w1 --instead-of m1
skep cluster backup --to offsite
skep cluster backups --rm "$(skep cluster backups --format '{{.ID}}' | head -n1)"
# Last, because it begins a backup by itself.
skep stack protect --default -d
skep stack protect --default --off

echo TAG=6 >.env
skep stack follow blog https://127.0.0.1:1/blog.git --env-file .env --admin --no-build --allow port:8080 -d
skep stack variables blog --env-file .env
says TAG skep stack variables blog --set TAG=7
skep stack rights blog --revoke port:8080
skep stack rights blog --allow 'label:traefik.*'
says label:traefik skep stack rights blog
skep stack retry blog --pull -d
skep stack unfollow blog

says manager-1.example skep dashboard --url https://manager-1.example:7443 --role viewer --valid 7d
skep token create ci --stack shop --valid 90d
refused 127.0.0.1:1 skep registry login 127.0.0.1:1 -u ci --password-stdin <<<secret
refused 'test message' skep notify add http://127.0.0.1:1/ping --name alive --every 5m --releases
skep config create note compose.yaml
skep config rm note
skep image prune --all --force
says MII skep swarm ca --rotate -q
refused 'not locked' skep swarm unlock <<<SWMKEY-1-none
says w1 skep node update --label-add trial=1 w1
says w1 skep node update --label-rm trial w1
skep node promote w1
exit $status
