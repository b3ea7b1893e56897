package torture

import (
	"math/rand/v2"
	"time"
)

// Kind is a kind of fault.
type Kind struct {
	Name string
	// Longest limits how long a fault lasts.
	Longest time.Duration
	// Alone is for a fault that Blixard only promises to survive while nothing else is wrong, such as the loss of a copy.
	// Such a fault begins in a healthy cluster, and no other one overlaps it.
	Alone bool
}

// Role selects the victim of a fault. Which machine has a role is only known when the fault begins.
type Role string

const (
	Writer Role = "writer" // the host of the database
	Mirror Role = "mirror" // the host of its other copy
	Leader Role = "leader"
	Anyone Role = "anyone"
)

// roles has the writer twice, because most promises are about its loss.
var roles = []Role{Writer, Writer, Mirror, Leader, Anyone}

// Fault is an entry of a schedule.
type Fault struct {
	Kind
	Role   Role
	Length time.Duration
	// Seed is for the other choices of the fault, such as the second end of a link.
	Seed uint64
	// Delay is the time since the start of the storm.
	Delay time.Duration
}

// Storm is a group of faults that overlap. Each begins before an earlier one has ended.
type Storm struct {
	// At is the time since the start of the schedule.
	At     time.Duration
	Faults []Fault
}

const (
	maxFaultsInStorm = 5
	shortestFault    = time.Second
	// maxGap limits the time between the starts of two faults of a storm. A failover takes about as long.
	maxGap = 8 * time.Second

	// The calm between two storms is often too short for a recovery, so that the next storm interrupts one.
	shortestCalm = 5 * time.Second
	longestCalm  = 30 * time.Second
)

// Schedule returns the storms that begin within a time. A longer schedule of the same seed begins with the same storms.
func Schedule(seed uint64, length time.Duration, kinds []Kind) []Storm {
	dealer := dealer{random: rand.New(rand.NewPCG(seed, 0)), kinds: kinds}

	var storms []Storm
	for at := shortestCalm; at < length; {
		storm := Storm{At: at, Faults: dealer.dealStorm()}
		storms = append(storms, storm)
		at += storm.Length() + dealer.between(shortestCalm, longestCalm)
	}
	return storms
}

// Length returns the time until the last fault of the storm ends.
func (s Storm) Length() (length time.Duration) {
	for _, fault := range s.Faults {
		length = max(length, fault.Delay+fault.Length)
	}
	return length
}

// IsAlone reports whether the storm is one fault that no other one may overlap.
func (s Storm) IsAlone() bool { return s.Faults[0].Alone }

// Install gives one machine the programs of another version. It is in no deck, because its order is fixed.
var Install = Kind{Name: "install"}

// Install returns an installation that begins with the last fault of the storm, and aims at the role of the first one.
func (s Storm) Install() Fault {
	first := s.Faults[0]
	last := s.Faults[len(s.Faults)-1]
	return Fault{Kind: Install, Role: first.Role, Seed: first.Seed + 1, Delay: last.Delay}
}

// InstallsInStorm returns how many installations each storm needs, so that the first half of the storms has all.
func InstallsInStorm(installs, storms int) int {
	early := max(1, storms/2)
	return (installs + early - 1) / early
}

// dealer draws kinds from a shuffled deck, so that each kind occurs once before any occurs again.
type dealer struct {
	random *rand.Rand
	kinds  []Kind
	deck   []Kind
}

func (d *dealer) dealStorm() []Fault {
	first := d.deal(0)
	if first.Alone {
		return []Fault{first}
	}

	storm := Storm{Faults: []Fault{first}}
	size := 2 + d.random.IntN(maxFaultsInStorm-1)
	for len(storm.Faults) < size && !d.peek().Alone {
		previous := storm.Faults[len(storm.Faults)-1].Delay
		latest := min(previous+maxGap, storm.Length())
		storm.Faults = append(storm.Faults, d.deal(d.between(previous, latest)))
	}
	return storm.Faults
}

// peek returns the next kind, and leaves it in the deck.
func (d *dealer) peek() Kind {
	if len(d.deck) == 0 {
		for _, i := range d.random.Perm(len(d.kinds)) {
			d.deck = append(d.deck, d.kinds[i])
		}
	}
	return d.deck[0]
}

func (d *dealer) deal(delay time.Duration) Fault {
	kind := d.peek()
	d.deck = d.deck[1:]
	return Fault{
		Kind:   kind,
		Role:   roles[d.random.IntN(len(roles))],
		Length: d.between(shortestFault, max(kind.Longest, 2*shortestFault)),
		Seed:   d.random.Uint64(),
		Delay:  delay,
	}
}

// between returns a time that is at least low, and less than high.
func (d *dealer) between(low, high time.Duration) time.Duration {
	return low + time.Duration(d.random.Int64N(int64(high-low)))
}
