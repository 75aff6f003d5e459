names: [e2e-test-images/nginx:1.15-4]
packages: tools
files:
- {to: etc/nginx/sites-enabled/default, target: ../sites-available/default}
config: {cmd: [nginx, -g, daemon off;]}
