FROM node:26-alpine AS build
WORKDIR /site
COPY package*.json .
RUN npm ci
COPY src src
RUN npm run build && mv dist/server.js dist/index.html

FROM nginx:1.27
COPY site.conf /etc/nginx/conf.d/default.conf
COPY --from=build /site/dist /usr/share/nginx/html
RUN nginx -t -q
CMD ["cat", "/usr/share/nginx/html/index.html"]
