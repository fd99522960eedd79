# shellcheck shell=bash
# shellcheck disable=SC2016 # the containers and the Compose files expand them
# Run by application.rs, in an empty folder that the nodes m1 and w1 see too.
# shellcheck source-path=SCRIPTDIR
. "$(dirname "$0")/session.sh"

mkdir -p shop colleague/shop
cd shop || exit
printf 'FROM busybox:test\nEXPOSE 8000\nSTOPSIGNAL KILL\nCMD echo started $GREETING >&2; test "$GREETING" != bad && exec httpd -f -p 8000\n' >Dockerfile
refused 'skep init' skep apply
says rollback skep commands
skep gateway update --domain apps.test
skep init
refused already skep init
says https://shop.apps.test skep apply
says '^https://shop.apps.test$' skep open

cat >>compose.yaml <<'END'
  db:
    image: busybox:test
    command: sleep 1d
    stop_signal: SIGKILL
    restart: always
    ports: [15432:5432]
    environment: {PASSWORD: '${PASSWORD:?}'}
    secrets: [key]
    volumes: [data:/data]
volumes: {data: {name: shop-data}}
secrets: {key: {environment: KEY}}
END
printf 'PASSWORD=first\nKEY=old-key\n' >.env
skep apply --wait=ready
echo order | skep exec db sh -c 'cat >/data/orders'

# Without a checkout, and with the built image.
cd ../colleague || exit
says 'no release yet' skep env set --stack other GREETING=hello
says 'variable GREETING' skep env set --stack shop GREETING=hello KEY=new-key
cd shop || exit
cp ../../shop/{compose.yaml,Dockerfile} .
says GREETING=hello skep exec web env
says new-key skep exec db cat /run/secrets/key
says 'started hello' skep logs web
says 'started hello' skep logs
refused 'was undone' skep env set GREETING=bad
says '^hello$' skep env get GREETING
says GREETING=hello skep exec web env
skep env unset GREETING -d
soon lacks GREETING skep exec web env

says 'last release is used' skep apply --wait=ready
says PASSWORD=first skep exec db env
says 'keeps its value' skep env generate PASSWORD
says '^first$' skep env get PASSWORD
lacks first skep env
cd ../../shop || exit
says 'stored value of KEY wins' skep apply --dry-run

refused PASSWORD skep apply -e staging
sed 's/name: shop-data/name: "${DATA}"/' compose.yaml >by-variable.yaml
{ cat .env; echo DATA=shop-data; } >.env.copy
sed 's/x-route: .*/x-route: ${DATA}.test/' compose.yaml >other-host.yaml
refused 'no longer serve' skep apply -f other-host.yaml --env-file .env.copy --dry-run
refused 'data of another stack' skep apply --force -e copy -f by-variable.yaml --stack shop

echo 'services: {idle: {image: busybox:test, deploy: {replicas: 0}, volumes: [data:/d]}}
volumes: {data: {name: shop-data}}' >other.yaml
skep apply -q -f other.yaml --stack shop-other
refused 'is no environment' skep apply -e other -f other.yaml --stack shop
refused 'is no environment' skep down -e other
says 'another stack has it too' skep down shop-other --volumes --yes

skep env generate -e staging PASSWORD
echo KEY=own-key >staging.env
skep env import -e staging staging.env
skep env export >saved.env
says '^KEY="new-key"$' cat saved.env
refused 'stored value of KEY' skep env import -e staging saved.env
says 'KEY keeps its value' skep env import -e staging --keep-stored saved.env
says 'published port 15432' skep apply -e staging --wait=ready
says https://shop-staging.apps.test skep status -e staging
lacks first skep exec --environment staging db env
lacks orders skep service --environment staging exec db ls /data
lacks first skep exec -e staging db env
lacks orders skep service exec -e staging db ls /data
staging=set lacks orders skep service run -e staging db ls /data
colour=red says colour=red skep exec -e staging -e colour db env
refused 'neither an environment' skep exec -e stagin db env
password=$(skep env get -e staging PASSWORD)
skep down -e staging
says "$password" skep env get -e staging PASSWORD
refused 'add --yes' skep down -e staging --volumes
says 'Deleted data' skep down -e staging --volumes --yes
refused 'no variable' skep env get -e staging PASSWORD

skep restart db
says "today's value of KEY" skep rollback 2 --dry-run
refused 'another manager' skep node retire m1
says 'has left' skep node retire w1
soon says order skep exec db cat /data/orders
exit $status
