services:
  app:
    image: box
    command: sh -c 'pwd; stat -c %a /home/web'
    working_dir: /code/app
    volumes: [/code]
    tmpfs: [/home/web]
    network_mode: none
