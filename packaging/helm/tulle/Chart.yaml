apiVersion: v2
name: tulle
description: An encrypted pod network with NetworkPolicy
type: application
version: 0.16.90
appVersion: "0.16.90"
keywords: [cni, network, networkpolicy, wireguard]
