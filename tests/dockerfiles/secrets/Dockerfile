# syntax=docker/dockerfile:1
FROM node:26-alpine
WORKDIR /app
COPY package*.json ./
RUN --mount=type=secret,id=npmrc,target=/root/.npmrc,required \
    grep -q _authToken /root/.npmrc && npm ci
CMD ["sh", "-c", "echo from secrets; ls -A /root"]
