# kuorum is built with the Go of the PATH; "make help" lists what there is.

.DEFAULT_GOAL := help
ifndef abreast
.NOTPARALLEL:
endif

# One static program; and one set of flags for builds and tests, since Go
# compiles every package again for another.
export CGO_ENABLED = 0

go      = go
kuorum  = bin/kuorum
runner  = build/conformance/bin/conformance
bundled = $$(test -e internal/bundle/data/manifest.json && echo bundled)
lint    = $(go) tool -modfile=tools/go.mod golangci-lint
real    = $(go) test -count=1 -timeout=10m -tags lab -run='^TestReal'
# go test -v, and at its end once more what has failed: an hour's log is long.
summed  = $(go) tool -modfile=tools/go.mod gotestsum --format=standard-verbose --
# Tests that need a lab of their own and the whole host, for a minute or more (ADR 0086).
longest = '^Test(FullDisk|EtcdNodes|EtcdGrowsToSeven|HAProxyEndpoint|LoadBalancerServices|GrowAndShrink|PowerCutTakesThePageCache|RotateAuthorities)$$'

help: ## list the targets
	@sed -n 's/^\([a-z]*\):[^#]*## \(.*\)/  \1\t\2/p' $(MAKEFILE_LIST) | expand -t 15

needs: ## install what is needed from the distribution: gcc, libseccomp, nft
	$(go) run ./cmd/mkbundle needs

bundle: ## build Kubernetes, etcd and the rest from upstream/, if not up to date
	$(go) run ./cmd/mkbundle

build: ## build bin/kuorum, with the bundle inside if there is one
	$(go) build -ldflags="-s -w" -tags="$(bundled)" -o $(kuorum) ./cmd/kuorum

up: needs bundle build ## start a cluster of three servers on this machine
	$(kuorum) up kuorum

down: build ## end that cluster and remove every trace of it
	$(kuorum) down kuorum

test: needs bundle build lint unit lab smoke ## what must pass, from a fresh clone: all but "long"

# With these flags flanneld's tests reuse what the bundle's build has compiled.
unit: ## test without a cluster; no root needed
	GOGC=400 $(go) test -count=1 -timeout=5m ./...
	$(go) -C test/conformance test -count=1 .
	$(go) -C upstream/heap test -count=1 .
	$(go) -C upstream/flannel test -count=1 -trimpath -gcflags=all=-dwarf=false -vet=off .

# No part of "test": everything is compiled once more, and runs several times as long.
race: bundle ## the tests of "unit" in this module, under the race detector
	CGO_ENABLED=1 $(go) test -race -count=1 -timeout=20m ./...

lab: ## test with real clusters, as root: all but "long"
	$(go) run ./cmd/mkbundle needs tests
	$(MAKE) --no-print-directory -j2 abreast=1 emulated native

# That machine has a clock of its own, so it can do with the processor time that the others leave.
emulated:
	nice $(go) test -count=1 -timeout=45m -tags lab ./test/vm

# The first of these have less than a second to spare. The next ones mostly wait for timers; the longest come first.
native:
	$(real) -p=1 $(addprefix ./internal/,fault tickle handover peerport)
	$(real) -p=3 $(addprefix ./internal/,vrrp addresspool loadbalancer netpolicy etcd podnet relocation ejection nftable testnet)
	$(real) ./internal/export
	$(summed) -count=1 -timeout=80m -tags lab -skip=$(longest) ./test/lab

long: needs bundle build ## the long tests that need this machine to themselves, as root
	$(go) run ./cmd/mkbundle needs tests
	$(summed) -count=1 -timeout=45m -tags lab -run=$(longest) ./test/lab

runner:
	$(go) run ./cmd/mkbundle needs tests
	$(go) -C test/conformance build -o ../../$(runner) .

smoke: needs bundle build runner ## run some specs of upstream's conformance suite, as root
	$(runner) -smoke

# The variable of that name as one word of the shell, whatever is in it.
verbatim = '$(subst ','\'',$(value $1))'
# Nothing, if the variable of that name is not set, or says no.
on = $(filter-out 0 no false,$($1))

conformance: needs bundle build runner ## run all of it: FOCUS=REGEXP SKIP=REGEXP TIMES=N RESUME=1 NETWORK=vxlan|host-gw DISRUPTIVE=1 SCTP=1
	$(runner) -focus $(call verbatim,FOCUS) -skip $(call verbatim,SKIP) $(if $(TIMES),-times $(TIMES)) $(if $(call on,RESUME),-resume) $(if $(NETWORK),-network $(NETWORK)) $(if $(call on,DISRUPTIVE),-disruptive) $(if $(call on,SCTP),-sctp)

lint: ## check style, with .golangci.yml
	$(lint) run ./...
	cd test/conformance && $(go) tool -modfile=../../tools/go.mod golangci-lint run

format: ## rewrite the source in the style that lint wants
	$(lint) fmt ./...

check: lint unit ## what to run before a commit
	$(go) mod tidy -diff
	$(go) vet -tags lab ./...

bench: ## measure
	$(go) test -run='^$$' -bench=. -benchmem ./...

clean: ## remove what was built, the bundle too (the Go cache stays)
	rm -rf bin build internal/bundle/data

.PHONY: help needs bundle build up down test unit race lab emulated native long runner smoke conformance lint format check bench clean
