package main

import (
	"fmt"
	"slices"
	"strings"
)

// A row is one figure for each load.
type row struct {
	name, unit string
	// value is 0 where the row has no figure.
	value func(r result, load int) float64
}

var rows = []row{
	{name: "creates a second", value: func(r result, load int) float64 { return r.creates[load].perSecond() }},
	{name: "CPU for a create", unit: ", µs", value: func(r result, load int) float64 { return r.creates[load].cpuUs() }},
	{name: "99th percentile of a create", unit: ", ms", value: func(r result, load int) float64 { return r.creates[load].p99Ms() }},
	{name: "linearizable reads a second", value: func(r result, load int) float64 { return r.reads[load].perSecond() }},
	{name: "memory of the three servers afterwards", unit: ", MiB", value: memoryAfterLoads},
}

// memoryAfterLoads has a figure only in the last column, because memory is measured once.
func memoryAfterLoads(r result, load int) float64 {
	if load < len(loads)-1 {
		return 0
	}
	return r.memoryMiB
}

// printFigures prints the medians of one system, as a table in Markdown.
func printFigures(name string, rounds []result) {
	printHeader(name)
	for _, r := range rows {
		printRow(r.name+r.unit, "%.1f", func(load int) float64 {
			return median(len(rounds), func(i int) float64 { return r.value(rounds[i], load) })
		})
	}

	for j, size := range batchSizes {
		rate := median(len(rounds), func(i int) float64 { return rounds[i].batched[j] })
		if rate > 0 {
			fmt.Printf("\nWith %d in a request: %.0f VMs a second.\n", size, rate)
		}
	}
}

// printRatios prints the median of the ratios within each round.
func printRatios(name string, rounds, others []result) {
	printHeader(name)
	for _, r := range rows {
		printRow(r.name, "%.2f", func(load int) float64 {
			return median(len(rounds), func(i int) float64 { return r.value(rounds[i], load) / r.value(others[i], load) })
		})
	}
}

func printHeader(name string) {
	header := fmt.Sprintf("| %s | 1 client | %d | %d |", name, loads[1].clients, loads[2].clients)
	columns := strings.Count(header, "|") - 1
	fmt.Printf("\n%s\n%s|\n", header, strings.Repeat("|---", columns))
}

func printRow(name, format string, value func(load int) float64) {
	fmt.Printf("| %s |", name)
	for load := range loads {
		if v := value(load); v > 0 {
			fmt.Printf(" "+format, v)
		}
		fmt.Print(" |")
	}
	fmt.Println()
}

// median returns the median of value(0) to value(n-1).
func median(n int, value func(int) float64) float64 {
	values := make([]float64, n)
	for i := range values {
		values[i] = value(i)
	}
	slices.Sort(values)
	return (values[(n-1)/2] + values[n/2]) / 2
}
