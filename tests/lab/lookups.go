// Like lookups.c, with Go's own resolver.
package main

import (
	"errors"
	"fmt"
	"net"
	"os"
	"strconv"
	"strings"
	"sync"
	"time"
)

func lookUp(name, expected string) {
	began := time.Now()
	answers, err := net.LookupIP(name)
	var got []string
	for _, answer := range answers {
		if answer.To4() != nil {
			got = append(got, answer.String())
		}
	}
	var problem *net.DNSError
	outcome := "wrong"
	if errors.As(err, &problem) && !problem.IsNotFound {
		outcome = "failed"
	} else if strings.Join(got, ",") == expected {
		outcome = "right"
	}
	fmt.Printf("%s %s %.3f %v %v\n", name, outcome, time.Since(began).Seconds(), got, err)
}

func main() {
	rounds, _ := strconv.Atoi(os.Args[1])
	pause, _ := strconv.Atoi(os.Args[2])
	var running sync.WaitGroup
	for _, argument := range os.Args[3:] {
		name, expected, _ := strings.Cut(argument, "=")
		running.Add(1)
		go func() {
			defer running.Done()
			for round := 0; rounds == 0 || round < rounds; round++ {
				lookUp(name, expected)
				time.Sleep(time.Duration(pause) * time.Millisecond)
			}
		}()
	}
	running.Wait()
}
