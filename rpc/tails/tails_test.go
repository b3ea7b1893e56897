package tails

import (
	"bytes"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"testing"

	"pgregory.net/rapid"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

const (
	stamp  = "2026-01-02T13:23:37.000000000Z "
	hostID = 1
	plenty = 1 << 30
)

type state map[string]*logv1.VM

func (s state) VMByUID(uid string) *logv1.VM { return s[uid] }

func (s state) place(uid string, node, index uint64) {
	s[uid] = &logv1.VM{Uid: uid, Placement: &logv1.Placement{NodeId: node, Node: fmt.Sprint("n", node), Incarnation: placedAt(index)}}
}

func placedAt(index uint64) *logv1.Incarnation {
	return &logv1.Incarnation{Generation: 1, Index: index}
}

// lines returns count lines with length bytes of output each.
func lines(count, length int) []byte {
	return bytes.Repeat([]byte(stamp+strings.Repeat("x", length-1)+"\n"), count)
}

func serversUpTo(last int) (servers []*logv1.Node) {
	for id := 1; id <= last; id++ {
		servers = append(servers, &logv1.Node{Id: uint64(id)})
	}
	return servers
}

// world is one host, which is also the first server, with the other servers.
type world struct {
	state
	logs    map[string][]byte
	servers []*logv1.Node
	stores  map[uint64]*Store // nil: the server is off
	sender  *Sender

	rounds, calls, sentBytes int
}

func newWorld(servers int) *world {
	w := &world{state: state{}, logs: map[string][]byte{}, servers: serversUpTo(servers), stores: map[uint64]*Store{}}
	w.sender = NewSender(hostID, w)
	for _, server := range w.servers {
		w.stores[server.Id] = NewStore(plenty)
	}
	return w
}

func (w *world) write(uid string, data []byte) {
	w.place(uid, hostID, 1)
	w.logs[uid] = append(w.logs[uid], data...)
}

func (w *world) LogSizes() map[string]int64 {
	sizes := map[string]int64{}
	for uid, log := range w.logs {
		sizes[uid] = int64(len(log))
	}
	return sizes
}

func (w *world) ReadTails(uid string, after map[string]string) []Update {
	from, _ := strconv.Atoi(after[""])
	log := w.logs[uid]
	return []Update{{UID: uid, Incarnation: placedAt(1), After: after[""], Data: log[from:], Position: strconv.Itoa(len(log))}}
}

func (w *world) runRound(losesResponses bool) {
	w.rounds++
	for _, batch := range w.sender.NextRound(w.servers) {
		w.calls++
		var saved []bool
		for _, update := range batch.Updates {
			w.sentBytes += len(update.Data)
			if store := w.stores[batch.Keeper.Id]; store != nil {
				saved = append(saved, store.Save(w, hostID, update, int64(w.rounds)))
			}
		}
		if losesResponses {
			saved = nil
		}
		w.sender.Finish(batch, saved)
	}
}

func (w *world) run(rounds int) {
	for range rounds {
		w.runRound(false)
	}
}

// find returns the tail that a reader gets after the loss of the host.
func (w *world) find(uid string) Tail {
	var all []Tail
	for _, keeper := range Keepers(uid, w.servers) {
		if store := w.stores[keeper.Id]; store != nil && keeper.Id != hostID {
			all = append(all, store.List(uid, "")...)
		}
	}
	if _, present := Select(all, placedAt(1)); present != nil {
		return *present
	}
	return Tail{}
}

func TestTailHasNoGapsAndCatchesUpAfterFaults(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		servers := rapid.IntRange(2, 7).Draw(t, "servers")
		w := newWorld(servers)
		drawServer := func(t *rapid.T) uint64 { return rapid.Uint64Range(2, uint64(servers)).Draw(t, "server") }
		mayStop := min(servers-2, 2)

		t.Repeat(map[string]func(*rapid.T){
			"write": func(t *rapid.T) {
				uid := rapid.SampledFrom([]string{"1-1", "1-2", "1-3"}).Draw(t, "uid")
				w.write(uid, lines(rapid.IntRange(1, 1000).Draw(t, "lines"), rapid.IntRange(1, 100).Draw(t, "length")))
			},
			"round":   func(t *rapid.T) { w.runRound(rapid.Bool().Draw(t, "loses responses")) },
			"restart": func(t *rapid.T) { w.stores[drawServer(t)] = NewStore(plenty) },
			"stop": func(t *rapid.T) {
				if mayStop > 0 {
					mayStop--
					w.stores[drawServer(t)] = nil
				}
			},
			"": func(t *rapid.T) {
				for uid, log := range w.logs {
					tail := w.find(uid)
					end, _ := strconv.Atoi(tail.Position)
					if !bytes.Equal(tail.Data, Trim(log[:end], OutputBytes)) {
						t.Fatalf("the tail of %s is not the end of its first %d bytes", uid, end)
					}
				}
			},
		})

		w.run(keepersPerVM * confirmRounds)
		for uid, log := range w.logs {
			if !bytes.Equal(w.find(uid).Data, Trim(log, OutputBytes)) {
				t.Fatalf("the tail of %s is not the end of its log", uid)
			}
		}
	})
}

func TestStoreTakesOnlyThePresentHostAndKeepsItsBudget(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		budget := rapid.IntRange(0, 4*MaxBytes).Draw(t, "budget")
		store := NewStore(budget)
		vms := state{}
		uids := rapid.SampledFrom([]string{"1-1", "1-2"})
		nodes := rapid.Uint64Range(1, 2)
		index := uint64(1)

		t.Repeat(map[string]func(*rapid.T){
			"move": func(t *rapid.T) {
				index++
				vms.place(uids.Draw(t, "uid"), nodes.Draw(t, "node"), index)
			},
			"delete": func(t *rapid.T) {
				uid := uids.Draw(t, "uid")
				delete(vms, uid)
				store.Sweep(vms)
				if _, isKept := store.logs[uid]; isKept {
					t.Fatal("a deleted VM has tails")
				}
			},
			"send": func(t *rapid.T) {
				sender := nodes.Draw(t, "sender")
				update := Update{
					UID:         uids.Draw(t, "uid"),
					Container:   rapid.SampledFrom([]string{"", "invented"}).Draw(t, "container"),
					Incarnation: placedAt(index - rapid.Uint64Range(0, 1).Draw(t, "age")),
					Data:        lines(rapid.IntRange(0, 3).Draw(t, "lines"), rapid.IntRange(1, MaxBytes).Draw(t, "length")),
				}
				placed := vms[update.UID].GetPlacement()
				isHost := placed.GetNodeId() == sender && placed.Incarnation.Index == update.Incarnation.Index
				if got := store.Save(vms, sender, update, 0); got != (isHost && len(update.Data) <= MaxBytes) {
					t.Fatalf("saved: %t", got)
				}
			},
			"": func(t *rapid.T) {
				used := 0
				for name, tails := range store.logs {
					if vms[name] == nil {
						t.Fatalf("%s is not a log", name)
					}
					for _, tail := range tails {
						used += len(tail.Data)
					}
				}
				if used != store.used || used > budget {
					t.Fatalf("%d bytes are used, and %d counted", used, store.used)
				}
			},
		})
	})
}

func TestLastTwoFormerPlacementsWithOutputAreKept(t *testing.T) {
	store := NewStore(plenty)
	vms := state{}
	for node := uint64(1); node <= 5; node++ {
		output := lines(1, 10)
		if node == 4 {
			output = nil
		}
		vms.place("1-1", node, node)
		store.Save(vms, node, Update{UID: "1-1", Incarnation: placedAt(node), Data: output}, 0)
	}

	kept := store.List("1-1", "")
	former, present := Select(kept, placedAt(5))
	if len(kept) != 3 || len(former) != 2 {
		t.Fatal(kept, former)
	}
	if got := former[0].Node + former[1].Node + present.Node; got != "n2n3n5" {
		t.Error(got)
	}
}

func TestFloodsKeepTheRateAndDisplaceNoQuietVM(t *testing.T) {
	const floods = 30
	const rounds = 10
	w := newWorld(2)
	w.stores[2] = NewStore(4 * MaxBytes)
	lastWords := []byte(stamp + "last words\n")
	w.write("quiet", lastWords)
	for range rounds {
		for i := range floods {
			w.write(fmt.Sprint("flood", i), lines(3000, 2))
		}
		w.run(1)
	}

	if limit := rounds*roundBytes + MaxBytes; w.sentBytes > limit {
		t.Errorf("%d bytes were sent, want at most %d", w.sentBytes, limit)
	}
	if got := w.find("quiet").Data; !bytes.Equal(got, lastWords) {
		t.Errorf("the quiet VM has %q", got)
	}
}

func TestFiveThousandVMsSpreadAndSendNothingTwice(t *testing.T) {
	const vms = 5000
	w := newWorld(5)
	for i := range vms {
		w.write(fmt.Sprint("1-", i), lines(1, 10))
	}
	w.run(2 * confirmRounds)

	if want := vms * len(lines(1, 10)); w.sentBytes != want {
		t.Errorf("%d bytes were sent, want %d", w.sentBytes, want)
	}
	for _, server := range w.servers[1:] {
		if got := len(w.stores[server.Id].logs); got < vms/5 {
			t.Errorf("server %d keeps only %d VMs", server.Id, got)
		}
	}
}

func TestIdleHostCallsSeldom(t *testing.T) {
	for servers, want := range map[int]int{1: 0, 2: 1 + 4} {
		w := newWorld(servers)
		w.write("1-1", lines(1, 10))
		w.write("1-2", lines(1, 10))
		w.run(4 * confirmRounds)
		if w.calls != want {
			t.Errorf("%d servers: %d calls, want %d", servers, w.calls, want)
		}
	}
}

func TestNewServerDisplacesOnlyTheLastKeeper(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		servers := serversUpTo(rapid.IntRange(2, 20).Draw(t, "servers"))
		uid := rapid.String().Draw(t, "uid")
		before := Keepers(uid, servers[1:])
		after := Keepers(uid, rapid.Permutation(servers).Draw(t, "order"))
		for _, keeper := range before[:len(before)-1] {
			if !slices.Contains(after, keeper) {
				t.Fatalf("server %d is not asked any more", keeper.Id)
			}
		}
	})
}

func TestTrimKeepsTheLastLines(t *testing.T) {
	const limit = 100
	for _, c := range []struct{ name, data, want string }{
		{"timestamps don't count", string(lines(3, 50)), string(lines(2, 50))},
		{"timestamps have their own limit", string(lines(50, 1)), string(lines(6, 1))},
		{"a cut line is dropped", "ut\n" + stamp + "open", stamp + "open"},
		{"a long line keeps its end", string(lines(1, 500)), string(lines(1, limit))},
		{"a short line does not wipe a long one", string(lines(1, 500)) + string(lines(1, 7)), string(lines(1, 93)) + string(lines(1, 7))},
		{"nothing", "", ""},
	} {
		if got := string(Trim([]byte(c.data), limit)); got != c.want {
			t.Errorf("%s: got %q, want %q", c.name, got, c.want)
		}
	}
}
