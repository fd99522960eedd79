# shellcheck shell=bash
# shellcheck disable=SC2016 # the containers and the Compose files expand them
# Run by team.rs, in an empty folder. NODE is the address of m1, and ROUTES the table of all routes.
# shellcheck source-path=SCRIPTDIR
. "$(dirname "$0")/session.sh"

anna() { SKEP_CONNECTION=$connection "$SKEP" "$@"; }
fetch() { curl -qsk -m 20 --noproxy '*' "$@"; }
# PATH [OPTION...]: in Anna's session of the dashboard
page() { fetch -i -b ../cookies -H 'Sec-Fetch-Site: same-origin' "https://$NODE:7443$1?_=$proof" "${@:2}"; }
# TOKEN: the routes that it may use with the names of production's objects.
open_routes() {
  local method path address
  while read -r method path; do
    case $path in
      /containers/\{*) address=${path/\{*\}/$container} ;;
      /exec/*) address=${path/\{*\}/${container:0:32}${container:0:32}} ;;
      /services/* | /tasks/*) address=${path/\{*\}/shop_web} ;;
      *) address=$(sed 's/{number}/1/; s/{[^}]*}/shop/g' <<<"$path") ;;
    esac
    # Without a version, the paths of Docker's lists are those of the dashboard's pages.
    [[ $path == /skep/* ]] || address=/v1.44$address
    case $(fetch -m 2 -o /dev/null -w '%{http_code}' -H "Authorization: Bearer $1" -X "$method" "https://$NODE:7443$address") in
      403 | 404) ;;
      *) echo "$method $path" ;;
    esac
  done < <(sed -n 's/^| `\(GET\|POST\|PUT\|DELETE\) \(\/[^`]*\)`.*/\1 \2/p' "$ROUTES" | grep -v /skep/hooks/ | LC_ALL=C sort -u)
}

unset SUDO_USER
mkdir -p shop/base shop/worker
cd shop || exit
echo PASSWORD=of-production | tee .env >base/db.env
echo PASSWORD=of-staging | tee .env.staging >base/db.env.staging
echo production >base/code
printf 'FROM busybox:test\nCOPY . /app\nSTOPSIGNAL KILL\n' >base/Dockerfile
echo 'FROM shop-base' >worker/Dockerfile
cat >compose.yaml <<'END'
services:
  web:
    build: base
    image: shop-base
    command: httpd -f -h /app
    env_file: base/db.env
    environment: {GREETING: '${GREETING:-}', COMMIT: '${SKEP_COMMIT:-}'}
    volumes: [data:/data]
  worker: {build: worker, command: sleep 999, depends_on: [web], volumes: ['.:/src:ro']}
volumes: {data: {}}
END
skep apply -q
echo 'services: {agent: {image: "busybox:test", command: sleep 999, stop_signal: SIGKILL, volumes: ["/etc:/host:ro"]}}' >../agent.yaml
skep apply -q --wait=ready -f ../agent.yaml --stack shop-agent
refused 'any text but the start' skep token create anna --developer --stack '*'
connection=$(skep token create anna --developer --stack 'shop-*')
connection=${connection#export SKEP_CONNECTION=}
soon anna service ls

echo staging >base/code
git init -q && git -c user.name=Anna -c user.email=anna@example.com commit -qm first --allow-empty
says 'left out of the build of web' anna apply -e staging
says '^staging$' anna exec -e staging worker cat /app/code
lacks of-production anna exec -e staging worker grep -r PASSWORD /app /src
says "$(git rev-parse HEAD)" anna exec --stack shop-staging web env
anna env set -e staging GREETING=hello
says GREETING=hello anna exec -e staging web env
anna rollback --stack shop-staging
anna env set -e staging GREETING=again
anna logs --stack shop-staging --grep nothing
anna status --stack shop-staging
anna port-forward -e staging web :80 >../forwarding &
soon grep -q Forwarding ../forwarding
says '^staging$' fetch "http://$(cut -d' ' -f3 ../forwarding)/code"
pkill -P $!
skep apply --stack shop-staging --wait=ready
says of-staging skep exec -e staging web env

refused 'limited to stacks' anna apply
refused 'limited to stacks' anna env set GREETING=mine
refused 'not found\|no service' anna service exec shop_web true
refused 'cannot use the stack shop:' anna status
refused 'cannot use the stack shop:' anna exec --stack shop web true
refused 'cannot use the stack shop:' anna port-forward --stack shop web :80
refused 'privileged console' anna exec --privileged -e staging web true
refused 'needs an admin' anna exec --stack shop-agent agent true
refused 'needs an admin' anna env set --stack shop-agent A=1
refused 'cannot use `skep token`' anna token ls

container=$(skep service exec shop_web hostname)
container=$(skep inspect --format '{{.Id}}' "$container")
developer=$(tr -- '-_' '+/' <<<"$connection" | base64 -d 2>/dev/null | grep -o 'skt_[a-z0-9_]*') || true
for_all='GET /_ping
GET /info
GET /networks
GET /nodes
GET /services
GET /skep/failures
GET /skep/load
GET /skep/logs
GET /tasks
GET /version
POST /skep/stacks/apply'
says '^$' echo "$(diff <(open_routes "$(skep token create ci --stack shop-staging)") <(echo "$for_all"))"
says '^$' echo "$(diff <(open_routes "$developer") <(LC_ALL=C sort <<END
$for_all
GET /skep/follows
GET /skep/previews/{project}
POST /skep/dashboard
POST /skep/dashboard/links
END
))"
lacks '^POST\|^PUT\|^DELETE' open_routes "$(skep token create viewer)"

proof=$(fetch -c ../cookies -X POST -H 'Sec-Fetch-Site: same-origin' "$(anna dashboard --url "https://$NODE:7443")" | grep -o 'data-proof="[0-9a-f]*' | cut -d'"' -f2)
says 'shop-staging_web' page /
lacks 'shop_web' page /
says '<code>again</code>' page /stacks/shop-staging
for path in /stacks/shop /services/shop_web /logs/shop_web /nodes /events /storage /metrics /doctor "/terminal/$container"; do
  says ' 403' page "$path"
done
says ' 403' page /stacks/shop/variables -d 'name=A&value=1'
says 'shop-staging_web' page /stacks/shop-staging/variables -d 'name=GREETING&value=planned'
says ' 403' page /stacks/shop-staging/do -d do=protect
says ' 403' page /do -d 'do=scale&service=shop-staging_web&replicas=0'

skep swarm update --task-history-limit 3
says 'could read these values of shop-staging: GREETING' skep token rm anna
says ' 401' page /
refused 'was removed\|whether your token' anna service ls
skep down -e staging --volumes --yes
for line in 'anna  *console  *container  *shop-staging_web' 'anna  *port-forward' 'anna  *update  *stack  *shop-staging  *variable GREETING set' \
  '[a-z]  *create  *token  *anna' '[a-z]  *remove  *token  *anna' '[a-z]  *remove  *volume  *shop-staging_data' '[a-z]  *update  *cluster .*settings'; do
  says "$line" skep changes
done
lacks 'again\|hello' skep changes
exit "$status"
