package alert

import (
	"maps"
	"slices"
	"strings"
	"time"

	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

const (
	// calm is how long a problem must be absent before it has ended. A VM that crashes repeatedly runs in between.
	calm = 30 * time.Second
	// maxOfType bounds the delivered alerts of each type, so that a thousand VMs can't hide a failed backup.
	maxOfType = 20
)

// tracker decides which alerts have begun and ended. The zero value has seen none.
type tracker struct {
	seen map[string]period // by the key of the alert
}

// period is the first and the last time at which a problem was present.
type period struct{ first, last time.Time }

func keyOf(alert *blixardv1.Alert) string { return alert.Type + " " + alert.Subject }

func parseKey(key string) *blixardv1.Alert {
	kind, subject, _ := strings.Cut(key, " ")
	return &blixardv1.Alert{Type: kind, Subject: subject}
}

// update returns the notification for a receiver that has got the alerts with the keys in delivered, or nil if there is none.
// It also returns the keys that count as delivered once the receiver has accepted the notification.
func (t *tracker) update(now time.Time, present []*blixardv1.Alert, delivered []string) (notification *blixardv1.WebhookMessage, after []string) {
	t.observe(now, present, delivered)

	notification = &blixardv1.WebhookMessage{}
	countByType := map[string]int{}
	for _, key := range delivered {
		alert := parseKey(key)
		if _, lasts := t.seen[key]; !lasts {
			notification.Resolved = append(notification.Resolved, alert)
			continue
		}
		after = append(after, key)
		countByType[alert.Type]++
	}

	for _, alert := range present {
		key := keyOf(alert)
		if !t.hasLasted(alert, now) || countByType[alert.Type] >= maxOfType || slices.Contains(after, key) {
			continue
		}
		notification.Firing = append(notification.Firing, alert)
		after = append(after, key)
		countByType[alert.Type]++
	}

	if len(notification.Firing)+len(notification.Resolved) == 0 {
		return nil, after
	}
	return notification, after
}

// hasLasted reports whether a present problem is older than the grace period of its type.
func (t *tracker) hasLasted(alert *blixardv1.Alert, now time.Time) bool {
	var age time.Duration
	if seen, isKnown := t.seen[keyOf(alert)]; isKnown {
		age = max(now.Sub(seen.first), 0)
	}
	return age >= Types[alert.Type].GracePeriod
}

// observe extends the periods of the present problems, and forgets those that have ended.
func (t *tracker) observe(now time.Time, present []*blixardv1.Alert, delivered []string) {
	// The previous leader may have seen each delivered problem a moment ago.
	if t.seen == nil {
		t.seen = map[string]period{}
		for _, key := range delivered {
			t.seen[key] = period{first: now, last: now}
		}
	}

	for _, alert := range present {
		seen, isKnown := t.seen[keyOf(alert)]
		if !isKnown {
			seen.first = now
		}
		seen.last = now
		t.seen[keyOf(alert)] = seen
	}
	maps.DeleteFunc(t.seen, func(_ string, seen period) bool { return now.Sub(seen.last) >= calm })
}
