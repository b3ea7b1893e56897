package mtls

import (
	"log/slog"
	"slices"
	"sync"
	"time"
)

const (
	// silence is the time without a message after which a server may have been evicted unnoticed.
	silence = 10 * time.Second
	// surveyInterval is the shortest time between two surveys.
	surveyInterval = 2 * time.Second
)

// Guard protects a node that has missed the eviction of a server, and so still has that server's key stored.
//
// Before the node acts on a server that was silent, the guard looks at the certificates of all stored servers.
// The remaining ones have a new CA by then, and the evicted one can't get a certificate from it.
type Guard struct {
	tls *TLS
	log *slog.Logger
	now func() time.Time

	surveying sync.Mutex
	surveyed  time.Time

	mu      sync.Mutex
	heard   map[string]time.Time // by key
	last    time.Time            // of any server
	verdict verdict
	// absent is true from a time without contact until half of the servers, and at least two, have agreed on a CA.
	absent bool
	warned time.Time
}

// verdict is the result of a survey.
type verdict struct {
	own     string // the node's CA at that time
	refused []string
	// agreed is the CA of the accepted servers, and votes their number.
	agreed string
	votes  int
}

// NewGuard returns the guard of a node.
func NewGuard(t *TLS, log *slog.Logger) *Guard {
	return &Guard{tls: t, log: log, now: time.Now, heard: map[string]time.Time{}}
}

// Accepts reports whether the node may act on the word of a stored server. Accepts may block for a second.
func (g *Guard) Accepts(key string, stored func() []Contact) bool {
	g.mu.Lock()
	now := g.now()
	refused := slices.Contains(g.verdict.refused, key)
	doubt := refused || now.Sub(g.heard[key]) > silence
	g.absent = g.absent || now.Sub(g.last) > silence
	if !doubt {
		g.heard[key] = now
		g.last = now
	}
	returned := g.absent && !refused // the last survey has missed this server
	g.mu.Unlock()
	if !doubt {
		return true
	}
	if slices.Contains(g.refresh(stored(), returned).refused, key) {
		return false
	}
	g.mu.Lock()
	defer g.mu.Unlock()
	g.heard[key] = now
	g.last = now
	return true
}

// AcceptsList reports whether the node may replace its stored servers. After a time without contact, the
// word of one server is not enough.
func (g *Guard) AcceptsList(stored []Contact) bool {
	isAbsent := func() bool {
		g.mu.Lock()
		defer g.mu.Unlock()
		return g.absent
	}
	if isAbsent() {
		g.refresh(stored, false)
	}
	return !isAbsent()
}

// WarnOfList logs that a list with other servers was not accepted.
func (g *Guard) WarnOfList() {
	g.warn("ignored new servers, because most servers that this node has stored do not confirm them")
}

// AcceptsCA reports whether more than half of the stored servers have the CA with a fingerprint.
func (g *Guard) AcceptsCA(fingerprint string, stored []Contact) bool {
	v := g.refresh(stored, false)
	return v.agreed == fingerprint && 2*v.votes > len(stored)
}

func (g *Guard) refresh(stored []Contact, force bool) verdict {
	g.surveying.Lock()
	defer g.surveying.Unlock()
	// only this function writes it
	own := g.tls.Fingerprint()
	v := g.verdict
	if force || g.now().Sub(g.surveyed) >= surveyInterval || v.own != own {
		v = judge(own, stored, g.tls.survey(stored), v)
		g.surveyed = g.now()
	}
	g.mu.Lock()
	g.verdict = v
	g.absent = g.absent && (2*v.votes < len(stored) || v.votes < 2)
	g.mu.Unlock()
	if v.votes == 0 && len(v.refused) > 0 {
		g.warn("the cluster's CA was replaced, and the servers that this node has stored do not agree on the new one")
	}
	return v
}

func (g *Guard) warn(message string) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.now().Sub(g.warned) > time.Minute {
		g.warned = g.now()
		g.log.Warn(message, "next", "if this lasts, run 'blixard cluster rejoin ADDRESS --ca-fingerprint FINGERPRINT' on this machine; "+
			"'blixard cluster ca fingerprint' on a server prints the fingerprint")
	}
}

// judge returns which stored servers are refused. The CA of more than half of them counts. Without such a
// CA, the one that has a notice counts, if there is only one.
func judge(own string, stored []Contact, answers []answer, previous verdict) verdict {
	v := verdict{own: own, agreed: own}
	votes := map[string]int{}
	successors := map[string]bool{}
	for _, a := range answers {
		votes[a.ca]++
		if retires(a.certificate, own) {
			v.agreed = a.ca
			successors[a.ca] = true
		}
	}
	if len(successors) > 1 {
		v.agreed = ""
	}
	for ca, n := range votes {
		if 2*n > len(stored) {
			v.agreed = ca
		}
	}
	v.votes = votes[v.agreed]
	if v.agreed == own {
		if 2*v.votes <= len(stored) && previous.own == own && len(previous.refused) > 0 { // the remaining servers do not respond now
			return previous
		}
		return v
	}
	for _, s := range stored {
		if !slices.ContainsFunc(answers, func(a answer) bool { return a.ca == v.agreed && KeyOf(a.certificate) == s.Key }) {
			v.refused = append(v.refused, s.Key)
		}
	}
	return v
}
