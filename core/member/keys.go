package member

import (
	"bytes"
	"slices"

	"google.golang.org/protobuf/proto"

	"github.com/blixard/blixard/core/text"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/vmm/mark"
)

// This file decides when the keys that all servers share are replaced: the CA's key, and the secret in secrets.key.
//
// The eviction of a server has three steps, and each can be repeated:
//
//  1. The removal revokes all tokens, and records the eviction.
//  2. New keys enter the log, but only after the server has left the Raft configuration. Until then it receives each entry.
//  3. Each record that the old secret has encrypted is encrypted again. No new record may use the old secret.
//
// The keys themselves are created and used outside of the state machine, in rpc/hostapi.

// hasHadKeys reports whether a node is or was a server.
func hasHadKeys(n *logv1.Node) bool { return n.GetServerSince() != 0 }

// Evict returns the record after the entry with an index has evicted a node. The record keeps the newest
// limit evictions, so that their commands can be repeated, and all that are unfinished.
func Evict(old *logv1.Authority, node *logv1.Node, index uint64, limit int) *logv1.Authority {
	next := &logv1.Authority{}
	proto.Merge(next, old)
	next.Revision = index

	for len(next.Evictions) >= limit && next.Evictions[0].KeysReplaced {
		next.Evictions = next.Evictions[1:]
	}
	next.Evictions = append(next.Evictions, &logv1.Eviction{Name: node.Name, NodeId: node.Id})
	return next
}

// AreKeysExposed reports whether an evicted server has had the present keys.
func AreKeysExposed(a *logv1.Authority) bool {
	return slices.ContainsFunc(a.GetEvictions(), func(e *logv1.Eviction) bool { return !e.KeysReplaced })
}

// EvictedListener returns an evicted server that still receives the log, or nil.
func EvictedListener(a *logv1.Authority, node func(id uint64) *logv1.Node) *logv1.Eviction {
	for _, e := range a.GetEvictions() {
		if node(e.NodeId).GetServer() != logv1.ServerState_SERVER_STATE_UNSPECIFIED {
			return e
		}
	}
	return nil
}

// ReplaceKeys returns the record with new keys. The keys are refused if the record has changed since their
// creation, because a server that was evicted meanwhile may have them.
func ReplaceKeys(old, keys *logv1.Authority, node func(id uint64) *logv1.Node, index uint64) (*logv1.Authority, *logv1.Error) {
	if keys.Revision != old.GetRevision() {
		mark.Reach("secrets: new keys are older than an eviction or other keys")
		return nil, text.FailedPrecondition("", text.KeysChanged)
	}

	// An evicted server in the Raft configuration would receive the entry with the new keys.
	if EvictedListener(old, node) != nil {
		mark.Reach("secrets: new keys arrive while an evicted server receives the log")
		return nil, text.FailedPrecondition("", text.KeysChanged)
	}

	next := proto.CloneOf(keys)
	next.Revision = index
	next.Evictions = nil
	for _, e := range old.GetEvictions() {
		next.Evictions = append(next.Evictions, &logv1.Eviction{Name: e.Name, NodeId: e.NodeId, KeysReplaced: true})
	}
	return next, nil
}

// RestoreAuthority returns the record for a restored cluster, whose servers may lack secrets.key.
func RestoreAuthority(old *logv1.Authority) *logv1.Authority {
	a := &logv1.Authority{}
	proto.Merge(a, old)
	a.SecretId = nil
	return a
}

// MayHaveKeys reports whether the eviction of a node must replace the keys. restored is Meta.restored. Any node
// in a backup may have been promoted afterwards, so it counts until the restored cluster has new keys.
func MayHaveKeys(a *logv1.Authority, n *logv1.Node, restored uint64) bool {
	isFromBackup := n.Id < restored
	hasNewKeys := len(a.GetSecretId()) > 0
	return hasHadKeys(n) || (isFromBackup && !hasNewKeys)
}

// UsesRetiredKey reports whether a value was encrypted with a replaced secret. Each value begins with the id of its secret.
func UsesRetiredKey(a *logv1.Authority, encrypted []byte) bool {
	return slices.ContainsFunc(a.GetRetiredSecretIds(), func(id []byte) bool { return bytes.HasPrefix(encrypted, id) })
}

// CheckEncrypted returns why a value must not be stored.
func CheckEncrypted(a *logv1.Authority, encrypted []byte) *logv1.Error {
	if UsesRetiredKey(a, encrypted) {
		mark.Reach("secrets: a value arrives that a retired key has encrypted")
		return text.FailedPrecondition("", text.KeysChanged)
	}
	return nil
}
