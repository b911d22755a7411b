# Brings the schema to the version of the image. It is a new Job for each version. Kubernetes removes it ten minutes after
# its end. Until then, delete it before you apply another version: kubectl -n jetbox delete job migrate --ignore-not-found
apiVersion: batch/v1
kind: Job
metadata:
  name: migrate
spec:
  backoffLimit: 6
  ttlSecondsAfterFinished: 600
  template:
    spec:
      restartPolicy: Never
      automountServiceAccountToken: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        seccompProfile: {type: RuntimeDefault}
      containers:
        - name: migrate
          image: jetbox
          args: [migrate, up]
          env:
            - name: DATABASE_URL
              valueFrom: {secretKeyRef: {name: jetbox, key: migrate}}
            - {name: JETBOX_CONFIG, value: /etc/jetbox/jetbox.yaml} # for the listeners
          resources:
            requests: {cpu: 50m, memory: 64Mi}
            limits: {memory: 256Mi}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: config, mountPath: /etc/jetbox, readOnly: true}
      volumes:
        - name: config
          configMap: {name: jetbox}
