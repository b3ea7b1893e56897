// Package fuzz has fuzz tests for code that handles untrusted input: messages, log entries, backups
// and specs. Decoders with unexported parts are fuzzed in their own packages:
//   - lease pages and the shim's protocol in vmm/shim
//   - database files in core/bolt
//   - the requests of a hypervisor in vmm/storage/blockserver/nbd, and the streams and labels of copies in vmm/storage/blockserver
//   - frames in rpc/peer
//   - spec files in rpc/deploy/specfile, and recovery sheets in rpc/backup/sheet
//   - container images in vmm/oci, and kernels, archives and the agent's protocol in and below vmm/guest
//   - other data from guests in vmm/network/gateway, vmm/storage/ext4/summary and cmd/blixard/cli/output
//
// Each target runs its seeds with the ordinary tests. For a longer run:
//
//	go test ./fuzz -fuzz=FuzzApply -fuzztime=1m
package fuzz
