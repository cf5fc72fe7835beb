// Like lookups.c, with Go's own resolver.
package main

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"
)

// How often Go sends a query.
const attempts = 2

// Counts the A queries of one lookup that timed out, or whose connection broke.
type lostQueries struct{ atomic.Int32 }

func (lost *lostQueries) dial(ctx context.Context, network, server string) (net.Conn, error) {
	conn, err := new(net.Dialer).DialContext(ctx, network, server)
	if err != nil {
		lost.Add(1) // its type is not known yet
		return nil, err
	}
	if udp, isUDP := conn.(datagrams); isUDP {
		return watchedUDP{&watchedConn{Conn: conn, lost: lost, nameAt: 12}, udp}, nil
	}
	return &watchedConn{Conn: conn, lost: lost, nameAt: 14}, nil
}

// The methods by which the resolver tells UDP from TCP.
type datagrams interface {
	ReadFrom([]byte) (int, net.Addr, error)
	WriteTo([]byte, net.Addr) (int, error)
}

type watchedUDP struct {
	*watchedConn
	datagrams
}

type watchedConn struct {
	net.Conn
	lost   *lostQueries
	nameAt int // the offset in a query
	isForA bool
}

func (conn *watchedConn) Write(query []byte) (int, error) {
	_, afterName, _ := bytes.Cut(query[conn.nameAt:], []byte{0})
	conn.isForA = bytes.HasPrefix(afterName, []byte{0, 1})
	return conn.count(conn.Conn.Write(query))
}

func (conn *watchedConn) Read(reply []byte) (int, error) {
	return conn.count(conn.Conn.Read(reply))
}

func (conn *watchedConn) count(size int, err error) (int, error) {
	if err != nil && conn.isForA {
		conn.lost.Add(1)
	}
	return size, err
}

func lookUp(name, expected string) {
	began := time.Now()
	var lost lostQueries
	resolver := net.Resolver{Dial: lost.dial}
	answers, err := resolver.LookupIP(context.Background(), "ip", name)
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
	} else if got == nil && lost.Load() >= attempts {
		// If only the AAAA query was answered, Go can report that answer, even "no such host". Without
		// systemd, a restart can outlast both attempts of the A query, and a crash can reset both.
		outcome = "failed"
	}
	fmt.Printf("%s %s %.3f %v %v (%d lost)\n", name, outcome, time.Since(began).Seconds(), answers, err, lost.Load())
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
