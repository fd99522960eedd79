# shellcheck shell=bash
# shellcheck disable=SC2016 # the containers and the Compose files expand them
# Run by previews.rs, in the empty work tree of the repository at URL. NODE is the address of m1.
# shellcheck source-path=SCRIPTDIR
. "$(dirname "$0")/session.sh"

commit() { git add -A && git -c user.name=Ann -c user.email=ann@example.com commit -qm "$1"; }
# HOST PATH [OPTION...]
visit() { curl -qsSi -m 60 --noproxy '*' -H "Host: $1" "${@:3}" "http://$NODE/$2"; }
ci() { DOCKER_HOST=tcp://$NODE:7443 DOCKER_TLS_VERIFY=1 DOCKER_CERT_PATH=.. SKEP_TOKEN=$token "$SKEP" "$@"; }
# PAGE [OPTION...]: below /stacks of the dashboard
as_admin() { curl -qsSk --noproxy '*' -H "Authorization: Bearer $admin" "https://$NODE:7443/stacks/$1" "${@:2}"; }

echo one >version
printf '#!/bin/sh\nsleep 1; echo\n' | install -D /dev/stdin cgi-bin/report
printf 'FROM busybox:test\nCOPY version /www/\nCOPY cgi-bin /www/cgi-bin\nSTOPSIGNAL KILL\n' >Dockerfile
cat >compose.yaml <<'END'
services:
  web:
    build: .
    image: shop:latest
    command: sh -c 'until wget -qO /www/orders db/orders; do sleep 0.2; done; echo "$$KEY" >/www/key; exec httpd -f -h /www'
    environment: {KEY: '${KEY:?}'}
    volumes: [./uploads:/www/uploads]
    x-route: http://shop.test
    depends_on: [db]
  db:
    image: busybox:test
    command: sh -c 'touch /data/orders; exec httpd -f -h /data'
    stop_signal: SIGKILL
    restart: always
    volumes: [data:/data]
volumes: {data: {name: shop-data}}
END
commit first
skep gateway update --domain apps.test
refused 'follows no repository' skep preview set --branches '*'
skep env set KEY=of-production
echo "$GIT_TOKEN" | skep stack follow shop "$URL" --password-stdin --ca-file "$GIT_CA" --branch main --interval 5s --admin
skep env set -e staging KEY=of-staging
git branch feature/staging
echo "$GIT_TOKEN" | skep stack follow shop "$URL" -e staging --branch feature/staging --password-stdin --ca-file "$GIT_CA" --status gitea
# This server has no API for statuses.
soon says '^Unreported: ' skep stack following shop-staging
echo order-1 | skep exec --environment staging db sh -c 'cat >/data/orders'
echo picture | skep exec --environment staging web sh -c 'cat >/www/uploads/a'
refused 'belong to shop' skep preview set --stack shop-staging --max 1
refused 'no stack shop-none' skep preview set --from none
says 'sign in as `preview` with the password' skep preview set --from staging --data
says 'copy of its data' skep preview set --no-password --branches 'feature/*' --from staging --data --max 2 --idle 5s --memory 256m --age 1d

visit shop.test 'cgi-bin/report?token=1'
git branch other
git checkout -qb feature/Login
echo two >version
commit second
host=shop-pr-feature-login.apps.test
soon says '^two' visit $host version
says noindex visit $host version
says order-1 visit $host orders
says picture visit $host uploads/a
says of-staging visit $host key
says '^one' visit shop.test version
lacks 'other\|feature/staging' skep preview ls
soon says sleeping skep preview ls
says '^0/0$' skep service ls --filter name=shop-pr-feature-login_db --format '{{.Replicas}}'
says order-1 visit $host orders

admin=$(skep token create admin --role admin)
says "$host" as_admin shop
soon says '^/cgi-bin/report  *web' skep status
says 'Latency.*/cgi-bin/report<' as_admin shop
plan=$(as_admin shop-pr-feature-login/variables -d 'name=KEY&value=of-preview')
says 'shop-pr-feature-login_web' echo "$plan"
lacks of-preview skep env export --stack shop-pr-feature-login
seen=$(grep -o 'name="seen" value="[0-9a-f]*' <<<"$plan" | cut -d'"' -f4)
as_admin shop-pr-feature-login/variables -d "name=KEY&value=of-preview&seen=$seen"
soon says of-preview visit $host key
says of-staging skep env get -e staging KEY
skep env set --stack shop-pr-feature-login UNUSED=1
skep env unset --stack shop-pr-feature-login UNUSED

# A branch has none of production's rights.
sed -i 's|\[data:/data\]|[data:/data, /etc:/host:ro]|' compose.yaml
commit third
soon says 'needs rights' skep preview ls --stack shop
says read:/etc skep stack following shop-pr-feature-login
git checkout -q main

token=$(skep token create ci --stack 'shop-pr-*')
skep swarm ca >../ca.pem
echo sesame | says 'no password until' skep preview set --password-stdin
says 'is a preview' ci apply -e pr-12 --wait=ready
says ' 401' visit shop-pr-12.apps.test orders
says order-1 visit shop-pr-12.apps.test orders -u preview:sesame
refused 'limit of previews' ci apply -e pr-13
refused 'limited to stacks' ci apply -e staging
refused 'is no preview' ci apply --stack shop-pr-13
says pr-12 ci preview ls
refused 'limited to stacks' ci preview set --no-password
says 'with its data' ci preview rm --stack shop pr-12
refused 'no preview' skep preview rm staging

git branch -qD feature/Login
soon says 'has no previews' skep preview ls
for list in 'service ls' 'network ls' 'secret ls' 'config ls' 'volume ls --cluster' 'volume snapshot ls' 'route ls' 'stack following'; do
  # shellcheck disable=SC2086 # it has several words
  lacks 'pr-\|preview' skep $list
done
says order-1 skep exec --environment staging db cat /data/orders
skep stack unfollow shop
says 'follows no repository' skep preview ls
refused 'nothing found' skep down -e pr-12
exit $status
