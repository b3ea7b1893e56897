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
	// warnInterval is the shortest time between two warnings.
	warnInterval = time.Minute
)

// Guard protects a node that has missed the eviction of a server, and so still has that server's key stored.
//
// Before the node acts on a server that was silent, the guard looks at the certificates of all stored servers.
// The remaining ones have a new CA by then, and the evicted one can't get a certificate from it.
type Guard struct {
	tls *TLS
	log *slog.Logger
	now func() time.Time

	// surveying lets one survey run at a time, and guards surveyed.
	surveying sync.Mutex
	surveyed  time.Time

	mu           sync.Mutex
	lastAccepted map[string]time.Time // by key: when the server was last accepted
	last         time.Time            // when any server was last accepted
	// verdict is written with both locks held, so either is enough to read it.
	verdict verdict
	// absent is true from a time without contact until half of the servers, and at least two, have agreed on a CA.
	absent bool
	warned time.Time
}

// verdict is the result of a survey.
type verdict struct {
	own     string   // the fingerprint of the node's CA at that time
	refused []string // the keys of the servers that the node must ignore
	// agreed is the CA of the accepted servers, and votes their number.
	agreed string
	votes  int
}

func (v verdict) refuses(key string) bool { return slices.Contains(v.refused, key) }

// isMajority reports whether count is more than half of total.
func isMajority(count, total int) bool { return 2*count > total }

// NewGuard returns the guard of a node.
func NewGuard(t *TLS, log *slog.Logger) *Guard {
	return &Guard{tls: t, log: log, now: time.Now, lastAccepted: map[string]time.Time{}}
}

// Accepts reports whether the node may act on the word of a stored server. Accepts may block for a second.
// stored returns the servers that the node has stored, and is called only for a survey.
func (g *Guard) Accepts(key string, stored func() []Contact) bool {
	g.mu.Lock()
	now := g.now()
	if now.Sub(g.last) > silence {
		g.absent = true
	}
	wasRefused := g.verdict.refuses(key)
	wasSilent := now.Sub(g.lastAccepted[key]) > silence
	if !wasRefused && !wasSilent {
		g.recordContact(key, now)
		g.mu.Unlock()
		return true
	}
	// After a time without contact, the last survey has missed this server, however recent it is.
	needsNewSurvey := g.absent && !wasRefused
	g.mu.Unlock()

	if g.refresh(stored(), needsNewSurvey).refuses(key) {
		return false
	}

	g.mu.Lock()
	defer g.mu.Unlock()
	g.recordContact(key, now)
	return true
}

// recordContact notes that a server was accepted. The caller holds mu.
func (g *Guard) recordContact(key string, now time.Time) {
	g.lastAccepted[key] = now
	g.last = now
}

// AcceptsList reports whether the node may replace its stored servers. After a time without contact, the
// word of one server is not enough.
func (g *Guard) AcceptsList(stored []Contact) bool {
	if g.isAbsent() {
		g.recentVerdict(stored) // may end the absence
	}
	return !g.isAbsent()
}

func (g *Guard) isAbsent() bool {
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.absent
}

// WarnOfList logs that a list with other servers was not accepted.
func (g *Guard) WarnOfList() {
	g.warn("ignored new servers, because most servers that this node has stored do not confirm them")
}

// AcceptsCA reports whether more than half of the stored servers have the CA with a fingerprint.
func (g *Guard) AcceptsCA(fingerprint string, stored []Contact) bool {
	v := g.recentVerdict(stored)
	return v.agreed == fingerprint && isMajority(v.votes, len(stored))
}

// recentVerdict is refresh for a caller that needs no new survey.
func (g *Guard) recentVerdict(stored []Contact) verdict {
	const force = false
	return g.refresh(stored, force)
}

// refresh returns the verdict about the stored servers. refresh surveys them if force is set, or if the last
// verdict is out of date.
func (g *Guard) refresh(stored []Contact, force bool) verdict {
	g.surveying.Lock()
	defer g.surveying.Unlock()

	own := g.tls.Fingerprint()
	current := g.verdict
	isOutOfDate := g.now().Sub(g.surveyed) >= surveyInterval || current.own != own
	if force || isOutOfDate {
		current = judge(own, stored, g.tls.survey(stored), current)
		g.surveyed = g.now()
	}

	// A single server could be the evicted one.
	isConfirmed := 2*current.votes >= len(stored) && current.votes >= 2
	g.mu.Lock()
	g.verdict = current
	if isConfirmed {
		g.absent = false
	}
	g.mu.Unlock()

	if current.votes == 0 && len(current.refused) > 0 {
		g.warn("the cluster's CA was replaced, and the servers that this node has stored do not agree on the new one")
	}
	return current
}

func (g *Guard) warn(message string) {
	g.mu.Lock()
	defer g.mu.Unlock()

	if g.now().Sub(g.warned) <= warnInterval {
		return
	}
	g.warned = g.now()
	g.log.Warn(message, "next", "if this lasts, run 'blixard cluster rejoin ADDRESS --ca-fingerprint FINGERPRINT' on this machine; "+
		"'blixard cluster ca fingerprint' on a server prints the fingerprint")
}

// judge returns which stored servers are refused, by their answers to a survey. own is the CA of this node.
func judge(own string, stored []Contact, answers []answer, previous verdict) verdict {
	agreed, votes := agreedCA(own, len(stored), answers)
	result := verdict{own: own, agreed: agreed, votes: votes}

	if agreed == own {
		// The remaining servers may only be unreachable now, while the evicted one still answers with the old CA.
		// So only a majority lifts a refusal.
		hadRefused := previous.own == own && len(previous.refused) > 0
		if hadRefused && !isMajority(votes, len(stored)) {
			return previous
		}
		return result
	}

	// The CA was replaced. A server that does not show the new one may be the evicted one.
	hasAgreedCA := map[string]bool{}
	for _, a := range answers {
		if a.ca == agreed {
			hasAgreedCA[KeyOf(a.certificate)] = true
		}
	}
	for _, server := range stored {
		if !hasAgreedCA[server.Key] {
			result.refused = append(result.refused, server.Key)
		}
	}
	return result
}

// agreedCA returns the CA that counts among a number of servers, and how many answers have it. That is the CA
// of more than half of the servers. Without such a CA, it is the one that has the notice of own, or else own.
func agreedCA(own string, servers int, answers []answer) (ca string, votes int) {
	votesOf := map[string]int{}
	var successors []string
	for _, a := range answers {
		votesOf[a.ca]++
		if retires(a.certificate, own) && !slices.Contains(successors, a.ca) {
			successors = append(successors, a.ca)
		}
	}

	for ca, votes := range votesOf {
		if isMajority(votes, servers) {
			return ca, votes
		}
	}

	switch len(successors) {
	case 0:
		return own, votesOf[own]
	case 1:
		return successors[0], votesOf[successors[0]]
	default:
		// The evicted server has the old key, and can sign a notice for a CA of its own. So none counts.
		return "", 0
	}
}
