// Package network measures what Services and NetworkPolicies cost on one machine when there are very many: with the real
// kube-proxy, the agent's own code and the kernel, and an API that is made up. It needs root, and what `make bundle` has built.
//
//	go test -tags lab -run xxx -bench FirstPacket -benchtime 100x ./bench/network
//	go test -tags lab -run xxx -bench Policies -benchtime 100x ./bench/network
package network
