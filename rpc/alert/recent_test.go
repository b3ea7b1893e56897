package alert

import (
	"testing"
	"time"

	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

func TestRequestsReuseRecentAlerts(t *testing.T) {
	var recent recentAlerts
	now := time.Now()
	collections := 0
	collect := func() []*blixardv1.Alert {
		collections++
		return nil
	}

	recent.set(now, []*blixardv1.Alert{{Type: vmDown}})
	recent.get(now, collect)[0].Pending = true
	if got := recent.get(now.Add(checkInterval), collect); collections != 0 || got[0].Pending {
		t.Errorf("got %v after %d collections", got, collections)
	}

	recent.get(now.Add(time.Minute), collect)
	if got := recent.get(now.Add(time.Minute), collect); collections != 1 || len(got) != 0 {
		t.Errorf("a minute later, got %v after %d collections", got, collections)
	}
}
