// Package seed groups what makes a simulated run a function of its seed. The code is in the packages below.
//
// All randomness comes from the seed, mostly through package chance, and all time from package clock. Package trace
// hashes each event, so two runs with the same hash are the same run. Package fieldtext writes the choices of a run as
// text, which can replace the seed.
package seed
