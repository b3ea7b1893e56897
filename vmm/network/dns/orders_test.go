package dns

import (
	"fmt"
	"math/rand/v2"
	"testing"
	"time"
)

// askAt plays one question of the ingress, at a time after the first one.
func askAt(limit *orderLimit, o order, addresses string, elapsed time.Duration) bool {
	now := time.Unix(0, 0).Add(elapsed)
	if limit.beginLookup(o, now) {
		limit.observe(o, addresses)
	}
	return limit.grant(o, now)
}

func TestOrderFollowsSwitchOfDNS(t *testing.T) {
	shop := order{ca: "a", settings: "1", host: "shop.org"}
	steps := []struct {
		rule      string
		at        time.Duration
		order     order
		addresses string
		want      bool
	}{
		{"the first order begins at once", 0, shop, "old", true},
		{"a repeated query gets the same answer", time.Second, shop, "old", true},
		{"a visitor causes no second order", 4 * time.Minute, shop, "old", false},
		{"another name has its own limit", 4 * time.Minute, order{ca: "a", settings: "1", host: "blog.org"}, "old", true},
		{"and so has another CA", 4 * time.Minute, order{ca: "b", settings: "1", host: "shop.org"}, "old", true},
		{"time permits the next one", 16 * time.Minute, shop, "old", true},
		{"the switch doesn't wait for that", 20 * time.Minute, shop, "new", true},
		{"but a second switch does", 24 * time.Minute, shop, "newer", false},
		{"until the regular time", 32 * time.Minute, shop, "newer", true},
		{"new settings count as a switch", 8 * time.Minute, order{ca: "a", settings: "2", host: "blog.org"}, "old", true},
	}

	var limit orderLimit
	for _, step := range steps {
		if got := askAt(&limit, step.order, step.addresses, step.at); got != step.want {
			t.Errorf("%s: got %t, want %t", step.rule, got, step.want)
		}
	}
}

func TestNoHourHasSixOrders(t *testing.T) {
	for seed := range uint64(50) {
		random := rand.New(rand.NewPCG(seed, 0))
		var limit orderLimit
		var orders []time.Duration
		for at := time.Duration(0); at < 24*time.Hour; at += grantLifetime + time.Duration(random.Uint64N(1+20*seed))*time.Second {
			o := order{host: "shop.org", settings: fmt.Sprint(random.IntN(2))}
			if askAt(&limit, o, fmt.Sprint(random.IntN(3)), at) {
				orders = append(orders, at)
			}
		}

		if len(orders) < 24 {
			t.Errorf("seed %d: a day has only %d orders", seed, len(orders))
		}
		for i := 5; i < len(orders); i++ {
			if orders[i]-orders[i-5] <= time.Hour {
				t.Fatalf("seed %d: there are orders at %v", seed, orders[i-5:i+1])
			}
		}
	}
}
