# A patch for the StatefulSet of your database servers. It drains a server before its container stops, and returns it
# after the container has started. Adapt the names and addresses, add quorate and jq to the servers' image, and run:
#   kubectl create configmap quorate-drain --from-file quorate-drain
#   kubectl create secret generic quorate-drain --from-file DIR    # from `quorate certificate client NAME`
#   kubectl patch statefulset mysql --patch-file kubernetes.yaml
# NAME must be an operator of the servers' cluster. Their headless Service needs `publishNotReadyAddresses: true`, so
# that a terminating pod keeps its name. In a Containerfile, `COPY --from=QUORATE_IMAGE /usr/bin/quorate /usr/bin/`
# adds the program.
spec:
  # The time for the return of one server, before a rolling update stops the next.
  minReadySeconds: 30
  template:
    spec:
      # This covers the script, at most 60 s, and the server's own shutdown.
      terminationGracePeriodSeconds: 300
      containers:
        - name: mysql
          env:
            - name: POD_NAME
              valueFrom: { fieldRef: { fieldPath: metadata.name } }
            # The server's address, as `quorate topology` shows it.
            - { name: QUORATE_SERVER, value: "$(POD_NAME).mysql.default.svc.cluster.local:3306" }
            - { name: QUORATE_ENDPOINTS, value: "quorate1.example:7201,quorate2.example:7201,quorate3.example:7201" }
            - { name: QUORATE_TLS_CA, value: /etc/quorate/drain/ca.pem }
            - { name: QUORATE_TLS_CERT, value: /etc/quorate/drain/cert.pem }
            - { name: QUORATE_TLS_KEY, value: /etc/quorate/drain/key.pem }
          lifecycle:
            # The hook ends only when its output is closed, so the return in the background writes to a file.
            postStart:
              exec:
                command: [sh, -c, "sh /opt/quorate/quorate-drain start >>/tmp/quorate-drain.log 2>&1 || true"]
            preStop:
              exec:
                command: [env, MAINPID=1, sh, /opt/quorate/quorate-drain, stop]
          volumeMounts:
            - { name: quorate-drain, mountPath: /opt/quorate, readOnly: true }
            - { name: quorate-drain-tls, mountPath: /etc/quorate/drain, readOnly: true }
      # The server also starts without these volumes.
      volumes:
        - name: quorate-drain
          configMap: { name: quorate-drain, optional: true }
        - name: quorate-drain-tls
          # Mode 0400 keeps the key from the server, if the container starts as root and the pod has no fsGroup.
          # A container that starts as another user needs an fsGroup, through which its server can read the key too.
          secret: { secretName: quorate-drain, defaultMode: 256, optional: true }
